"""Wall clocks are wrong, and certificates and access tokens expire."""

import uuid

from cluster import eventually
from incident import Incident


def test_certificates_that_all_expire_on_one_day_are_reported(cluster: Incident) -> None:
    """Open connections continue to work, but a new leader could open none."""
    for node in cluster.prepare():
        node.variables = cluster.fake_clock("+0")
    a, b, c = cluster.begin()
    cluster.wait_for_status("may fail 1 more node", 10)
    cluster.write("clock", "+20y")

    def blames_certificates() -> bool:
        status = cluster.execute("palisade status").stdout
        assert "network  " not in status
        return "tls      " in status and "may fail 0 more nodes" in status

    eventually("status names the certificates, and no node may fail", blames_certificates, 30)
    cluster.wait_for_one_verdict(a, b, c)
    assert not cluster.may_stop(a)


def test_leader_whose_clock_is_set_forward_is_reported(cluster: Incident) -> None:
    """This happens after a snapshot of its memory, or by mistake."""
    a, b, c = cluster.prepare()
    a.variables = cluster.fake_clock("+0")
    cluster.begin()

    def next_fencing_token() -> int:
        return int(a.post("/v1/acquire", lock=str(uuid.uuid4()))["token"])

    first = next_fencing_token()
    cluster.write("clock", "+1d")
    eventually("the fencing tokens follow the clock", lambda: next_fencing_token() - first > 86_000 * 2**18, 10)
    cluster.wait_for_alert("FencingTokensAhead")
    cluster.wait_for_status("a is 24 hours ahead of most nodes")
    cluster.wait_for_one_verdict(a, b, c)


def test_wrong_clock_and_expiring_access_token_are_reported_before_anything_fails(cluster: Incident) -> None:
    a, b, c = cluster.prepare()
    c.variables = cluster.fake_clock("+0")
    cluster.begin()
    for offset, direction in [("+100d", "ahead of"), ("-100d", "behind")]:
        cluster.write("clock", offset)
        cluster.wait_for_status(f"c is 100 days {direction} most nodes")
        cluster.wait_for_one_verdict(a, b, c)
    cluster.write("clock", "+0")
    cluster.wait_for_alert("StatusWarning", fires=False)

    cluster.add_token("billing", "--expires 10m")
    cluster.wait_for_alert("StatusWarning tokens")
    cluster.wait_for_one_verdict(a, b, c)
