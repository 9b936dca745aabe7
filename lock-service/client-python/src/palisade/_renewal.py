"""Decides which leases one request renews, and gives each lease its part of the answer."""

from __future__ import annotations

from ._background import now
from ._call import ATTEMPT, LONGEST_ATTEMPT
from ._diagnosis import CLUSTER, Failure
from ._errors import PalisadeError, Refused, Unavailable
from ._lease import Lease, Ticket
from ._request import CREDENTIAL_IS_REJECTED, Json, Request, position_of

# A node refuses a request with more leases, or if the names of their locks are longer together.
MAX_LEASES, MAX_HELD_BYTES = 1024, 1 << 20
# How long after a failed renewal was sent the next one begins.
RETRY_INTERVAL = 0.5
OLD_REPLY = "the reply is older than an earlier one"


def gather_batches(leases: list[Lease], time: float) -> list[list[Ticket]]:
    """Begins the renewals that are due, or will soon be due, so that all leases gather in few requests."""
    groups: dict[int, list[Ticket]] = {lease.ttl_group: [] for lease in leases if lease.renew_at <= time}
    if groups:
        for lease in leases:
            is_half_due = lease.may_renew_at <= time or lease.renew_at <= time
            if is_half_due and lease.ttl_group in groups and (ticket := lease.begin_renewal()):
                groups[lease.ttl_group].append(ticket)
    return [batch for group in sorted(groups) for batch in _split(groups[group])]


def count_full_requests(batches: list[list[Ticket]]) -> int:
    """How many requests the leases fill, by their number or by their locks."""
    sizes = [ticket.lease.held_bytes for batch in batches for ticket in batch]
    return max(len(sizes) // MAX_LEASES, sum(sizes) // MAX_HELD_BYTES)


def _attempt_time(tickets: list[Ticket], full_requests: int) -> float:
    """Full requests that run together share the CPU, so each takes longer. Half of the time stays for another node."""
    ttl = min(ticket.lease.options.ttl for ticket in tickets)
    alone, left = min(ATTEMPT, ttl / 6), min(ticket.until for ticket in tickets) - now()
    return max(alone, min(alone * full_requests, ttl / 3, left / 2, LONGEST_ATTEMPT))


def _split(tickets: list[Ticket]) -> list[list[Ticket]]:
    """Returns as few batches as the nodes allow, the most urgent first."""
    batches: list[list[Ticket]] = []
    held_bytes = 0
    for ticket in sorted(tickets, key=lambda ticket: ticket.until):
        held_bytes += ticket.lease.held_bytes
        if not batches or len(batches[-1]) == MAX_LEASES or held_bytes > MAX_HELD_BYTES:
            batches.append([])
            held_bytes = ticket.lease.held_bytes
        batches[-1].append(ticket)
    return batches


class Renewal:
    """Call `request`, and pass its answer to `record`, or its error to `record_error`."""

    def __init__(self, tickets: list[Ticket], full_requests: int = 0) -> None:
        self._tickets = tickets
        # The time counts from the first attempt, because a faulty proxy could deliver its answer to a later one.
        self._sent = now()
        self.request = Request(
            "/v1/renew",
            # A lease that has little time left must not cut off the renewal of the others.
            until=max(ticket.until for ticket in tickets),
            urgent=min(ticket.until for ticket in tickets),
            attempt=_attempt_time(tickets, full_requests),
            check_stop=self._fill_request,
            on_failure=self._note_failure,
            after=min(ticket.position for ticket in tickets),
        )

    def record(self, reply: Json) -> None:
        # The reply for a single lease is its renewal.
        results = reply["leases"] if len(self._tickets) > 1 else [{"renewal": reply}]
        position, retry_at = position_of(reply), self._sent + RETRY_INTERVAL
        for ticket, result in zip(self._tickets, results, strict=True):
            if position <= ticket.position:
                # This harms no other lease, because only this one may be from before a restore.
                ticket.lease.note_failure(ticket, CLUSTER, Failure(OLD_REPLY, False))
                ticket.lease.record_failure(ticket, OLD_REPLY, retry_at)
            elif result.get("problem") is not None:
                error = Refused(result["problem"])
                ticket.lease.note_failure(ticket, CLUSTER, Failure(str(error), error.code in CREDENTIAL_IS_REJECTED))
                ticket.lease.record_refusal(ticket, error, retry_at)
            else:
                ticket.lease.record_renewal(ticket, self._sent, position, result["renewal"])

    def record_error(self, error: Exception) -> None:
        retry_at = self._sent + RETRY_INTERVAL
        if not isinstance(error, PalisadeError):
            self._note_failure(CLUSTER, Failure(repr(error), False))
        for ticket in self._tickets:
            if isinstance(error, Refused) and len(self._tickets) == 1:
                ticket.lease.record_refusal(ticket, error, retry_at)
            else:
                ticket.lease.record_failure(ticket, error, retry_at)

    def _note_failure(self, node: str, failure: Failure) -> None:
        for ticket in self._tickets:
            ticket.lease.note_failure(ticket, node, failure)

    def _fill_request(self) -> None:
        """Runs before each attempt, and leaves out the leases that were released or lost meanwhile."""
        self._tickets = [ticket for ticket in self._tickets if ticket.lease.needs_renewal(ticket)]
        for ticket in self._tickets:
            ticket.lease.note_attempt()
        secrets = [ticket.secret for ticket in self._tickets]
        if not secrets:
            raise Unavailable("no lease is left to renew")
        self.request.body = {"leases": secrets} if len(secrets) > 1 else {"lease": secrets[0]}
