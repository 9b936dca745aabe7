"""Each alert fires on its fault, is silent on what looks similar, and outlasts failed scrapes.

The series are synthetic. tests/black_box/alerts.rs checks that real nodes export them, and records real outages.
"""

import re
from collections.abc import Callable, Mapping
from itertools import accumulate

import pytest
from promtool import DAY, HOUR, MINUTE, RULES, Samples, firing, series

# Values are constants, or functions of the time in seconds.
State = dict[str, float | Callable[[int], float]]
HTTP_EXPIRY, PEER_EXPIRY = "palisade_certificate_expiry_timestamp_seconds", "raft_certificate_expiry_timestamp_seconds"
BACKUP, UPTIME = "palisade_backup_timestamp_seconds", "palisade_uptime_seconds"
DUE = 'palisade_job_due_timestamp_seconds{lock="report"}'
MAY_FAIL = "palisade_verdict_may_fail"
# Nodes export 0 for "no backup", which is decades before the test's time 0.
NEVER = -20_000 * DAY
HEALTHY: State = {
    "palisade_verdict_from_leader": 1,
    "palisade_verdict_can_grant": 1,
    "palisade_auth_file_hash": 7,
    "palisade_fencing_tokens_ahead_seconds": 0,
    "palisade_table_memory_limit_bytes": 100,
    "raft_free_space_floor_bytes": 100,
    "raft_has_quorum": 1,
    HTTP_EXPIRY: 365 * DAY,
    PEER_EXPIRY: 365 * DAY,
    BACKUP: lambda now: now,
}


def cluster(everywhere: State | None = None, *, members: str = "abc", down: str = "", **states: str) -> State:
    """`states` has the unhealthy members. Scrapes of the targets in `down` fail, as do those of unreachable members."""
    node = HEALTHY | {"raft_voters": len(members), MAY_FAIL: max(0, (len(members) - 1) // 2 - len(states))}
    node |= {f'palisade_verdict_member{{peer="{it}",state="{states.get(it, "working")}"}}': 1 for it in members}
    state: State = {}
    for target in members + down:
        is_up = target not in down and states.get(target) != "unreachable"
        state |= {series("up", target, job): is_up for job in ("palisade", "palisade-schedules")}
        if is_up:
            state |= {series(name, target): value for name, value in (node | (everywhere or {})).items()}
    return state


def on_c(name: str, value: float | Callable[[int], float]) -> State:
    return cluster() | {series(name, "c"): value}


def finding(topic: str) -> State:
    return {f'palisade_verdict_findings{{topic="{topic}"}}': 1}


def play(*phases: tuple[int, State], interval: int = MINUTE, ever: bool = False) -> list[str]:
    """Plays each state for its minutes. Returns the alerts at the end of each phase, or with `ever`, during it."""
    lengths = [minutes * MINUTE // interval for minutes, _ in phases]
    scrapes: list[Samples] = []
    for length, (_, state) in zip(lengths, phases):
        for _ in range(length):
            now = len(scrapes) * interval
            scrapes.append({name: value(now) if callable(value) else value for name, value in state.items()})
    spans = [range(end - (length if ever else 1), end) for length, end in zip(lengths, accumulate(lengths))]
    return [" ".join(sorted(alerts)) for alerts in firing(scrapes, interval, spans)]


NO_SCHEDULES: State = {series("up", it, "palisade-schedules"): 0 for it in "abc"}
CLONE = cluster(finding("clone")) | {series('palisade_rejected_clone{peer="a",source="192.0.2.9"}', "c"): 1}
# For each alert: a fault, and a similar state in which it is silent.
NODE_ALERTS: Mapping[str, tuple[State, State]] = {
    "ClientCertificateExpires": (on_c(HTTP_EXPIRY, 13 * DAY), on_c(HTTP_EXPIRY, 16 * DAY)),
    "PeerCertificateExpires": (on_c(PEER_EXPIRY, 13 * DAY), on_c(PEER_EXPIRY, 16 * DAY)),
    "DiskNearlyFull": (on_c("raft_free_space_bytes", 190), on_c("raft_free_space_bytes", 210)),
    "MemoryNearlyFull": (on_c("palisade_table_memory_bytes", 75), on_c("palisade_table_memory_bytes", 65)),
    "MemoryFull": (
        on_c('palisade_quota_used_ratio{quota="memory"}', 0.96),
        on_c('palisade_quota_used_ratio{quota="locks_max"}', 0.96),
    ),
    "TokensDiffer": (on_c("palisade_auth_file_hash", 8), cluster({"palisade_auth_file_hash": 8})),
    "ClockRate": (on_c(UPTIME, lambda now: now * 1.008), on_c(UPTIME, lambda now: now * 1.004)),
    "LogNotRead": (on_c("palisade_dropped_log_lines_total", float), on_c("palisade_dropped_log_lines_total", 5)),
}
CLUSTER_ALERTS: Mapping[str, tuple[State, State]] = {
    "Down": (cluster(down="abc"), cluster()),
    "NoQuorum": (cluster(finding("quorum")), cluster(members="a")),
    "NoGrants": (
        cluster({"palisade_verdict_can_grant": 0}),
        on_c("palisade_verdict_can_grant", 0) | {series("palisade_verdict_from_leader", "c"): 0},
    ),
    "RenewalsRefused": (
        on_c('raft_admission_refusals_total{priority="critical"}', float),
        on_c('raft_admission_refusals_total{priority="normal"}', float),
    ),
    "Overloaded": (
        on_c('palisade_refusals_total{code="overloaded"}', float),
        on_c('palisade_refusals_total{code="overloaded"}', lambda now: now // (5 * MINUTE)),
    ),
    "RestoreHold": (cluster({"palisade_restore_hold_seconds": 60}), cluster({"palisade_restore_hold_seconds": 0})),
    "NodeDiverged": (on_c("raft_diverged_members", 1), on_c("raft_diverged_members", 0)),
    "NodeCloned": (CLONE, cluster()),
    "DiskRolledBack": (on_c("raft_rolled_back_followers_total", float), on_c("raft_rolled_back_followers_total", 1)),
    "FencingTokensAhead": (
        cluster({"palisade_fencing_tokens_ahead_seconds": HOUR}),
        cluster({"palisade_fencing_tokens_ahead_seconds": MINUTE}),
    ),
    "NodeLost": (cluster(c="unreachable"), cluster(down="d")),
    "NodeSick": (cluster(members="abcde", c="cannot_restart"), cluster(members="abcde")),
    "NoSpareNode": (cluster(members="ab"), cluster(members="a")),
    "StatusWarning": (cluster(finding("load")), cluster(finding("upgrade"))),
    "BackupMissing": (
        cluster({BACKUP: NEVER, UPTIME: lambda now: 2 * DAY + now}),
        cluster({BACKUP: -20 * HOUR, UPTIME: lambda now: 2 * DAY + now}),
    ),
    "JobOverdue": (cluster({DUE: 0}), cluster({DUE: DAY})),
    "JobsNotWatched": (cluster() | NO_SCHEDULES, cluster() | {series("up", "c", "palisade-schedules"): 0}),
}
ALERTS = {**NODE_ALERTS, **CLUSTER_ALERTS}
NAMES = re.findall(r"- alert: Palisade(\w+)", RULES.read_text())


@pytest.mark.parametrize("alert", NAMES)
def test_alert_fires_until_the_fault_is_fixed_even_if_no_node_can_be_scraped(alert: str) -> None:
    fault, similar = ALERTS[alert]
    broken, unscraped, fixed = play((70, fault), (70, cluster(down="abc")), (4, similar), interval=2 * MINUTE)
    assert (broken, set(unscraped.split()), fixed) == (alert, {alert, "Down"}, "")


@pytest.mark.parametrize("alert", NAMES)
def test_alert_is_silent_in_a_similar_healthy_state(alert: str) -> None:
    assert play((70, ALERTS[alert][1]), interval=2 * MINUTE, ever=True) == [""]


def test_alerts_of_an_unreachable_node_fire_until_its_target_is_removed() -> None:
    healthy = cluster()
    faults = {name: it for fault, _ in NODE_ALERTS.values() for name, it in fault.items() if it != healthy.get(name)}
    phases = (80, healthy | faults), (30 * 60, cluster(c="unreachable")), (4, cluster(members="abd"))
    found = [set(it.split()) for it in play(*phases, interval=4 * MINUTE)]
    assert found == [{*NODE_ALERTS}, {*NODE_ALERTS, "NodeLost"}, set()]


@pytest.mark.parametrize(
    ("before", "after", "alerts"),
    [
        (cluster(c="cannot_restart"), cluster(c="unreachable"), "NoSpareNode NodeSick"),
        (cluster(c="certificate_invalid"), cluster(c="certificate_invalid", down="c"), "NoSpareNode NodeSick"),
        (CLONE, cluster(finding("clone"), down="c"), "NodeCloned"),
        (cluster({DUE: 0}), cluster() | NO_SCHEDULES, "JobOverdue"),
    ],
)
def test_cluster_alert_outlasts_the_scrapes_that_raised_it(before: State, after: State, alerts: str) -> None:
    assert play((15, before), (5, after), (1, cluster())) == [alerts, alerts, ""]


def test_fixed_alert_resolves_while_another_node_is_down() -> None:
    phases = (15, cluster({DUE: 0}, c="unreachable")), (1, cluster({DUE: DAY}, c="unreachable"))
    assert play(*phases) == ["JobOverdue NodeLost", "NodeLost"]


def of_other_cluster(state: State, label: str = "cluster") -> State:
    return {name.replace("{", f'{{{label}="other",'): value for name, value in state.items()}


@pytest.mark.parametrize("label", ["cluster", "namespace", "service"])
def test_clusters_may_have_different_auth_files(label: str) -> None:
    other = of_other_cluster(cluster({"palisade_auth_file_hash": 8}), label)
    assert play((90, cluster() | other), interval=10 * MINUTE) == [""]


def test_outage_of_one_cluster_holds_no_alert_of_another() -> None:
    other = of_other_cluster(cluster(down="abc"))
    fault = cluster({DUE: 0, "raft_free_space_bytes": 0})
    assert play((5, fault | other), (1, cluster() | other)) == ["DiskNearlyFull Down JobOverdue", "Down"]


@pytest.mark.parametrize(
    ("members", "down", "alerts"),
    [("abc", "c", "NoSpareNode NodeLost"), ("abcde", "c", "NodeLost"), ("abcde", "bc", "NoSpareNode NodeLost")],
)
def test_unreachable_client_port_counts_as_a_failure(members: str, down: str, alerts: str) -> None:
    assert play((12, cluster(members=members, down=down)), (1, cluster(members=members))) == [alerts, ""]


@pytest.mark.parametrize("between", [cluster(), cluster(c="behind")])
def test_flapping_node_is_no_spare(between: State) -> None:
    flapping = [(8, cluster(c="unreachable")), (2, between)] * 9
    assert play((60, cluster()), *flapping, (8, cluster()), interval=2 * MINUTE)[-2:] == ["NoSpareNode", ""]


ROUTINES = {
    "reboots without a pause": [
        (130, cluster()),
        *((9, cluster(None, **{node: state})) for node in "abc" for state in ("unreachable", "behind")),
        (15, cluster()),
    ],
    "a learner catches up": [(9, cluster({"raft_voters": 3, MAY_FAIL: 1}, members="abcd", d="behind"))],
    "growth from one node": [(20, cluster(members="a", down="bc")), (9, cluster(members="ab")), (5, cluster())],
    "rollout of an auth file": [(45, on_c("palisade_auth_file_hash", 8))],
}


@pytest.mark.parametrize("routine", ROUTINES)
def test_routine_is_silent(routine: str) -> None:
    assert set(play(*ROUTINES[routine], ever=True)) == {""}


def test_new_cluster_has_a_day_for_its_first_backup() -> None:
    new = cluster({BACKUP: NEVER})
    assert play((26 * 60, new), (2 * 60, new), interval=HOUR, ever=True) == ["", "BackupMissing"]


def test_short_lived_certificate_is_silent_from_its_first_renewal_until_renewals_stop() -> None:
    first, second, third = (on_c(HTTP_EXPIRY, hours * HOUR) for hours in (24, 40, 56))
    phases = (16 * 60, first), (16 * 60, second), (16 * 60, third), (5 * 60, third)
    assert play(*phases, interval=HOUR, ever=True) == ["ClientCertificateExpires", "", "", "ClientCertificateExpires"]
