"""Links fail, drop large packets or are slow, and names stop resolving."""

import json
import re
import sys
import time
from contextlib import suppress
from pathlib import Path

from cluster import PATIENCE, eventually
from incident import Incident
from lab.network import MACHINES, OPERATOR, add_firewall_rule, clear_firewall, replaced
from lab.node import Node, Rejected


def test_each_cut_link_is_reported(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    add_firewall_rule(c.host, f"ip saddr {b.host} drop")
    cluster.wait_for_status("b (10.0.0.2:7201) and c (10.0.0.3:7201) cannot reach each other")
    cluster.wait_for_alert("NoSpareNode")
    cluster.wait_for_one_verdict(a, b, c)
    assert cluster.must_not_stop(a)
    assert cluster.may_stop(b)
    clear_firewall(c.host)
    cluster.wait_for_alert("StatusWarning", fires=False)

    add_firewall_rule(c.host, f"ip saddr {b.host} tcp dport 7201 drop")
    cluster.wait_for_status("b cannot open connections to c")
    cluster.wait_for_one_verdict(a, b, c)
    assert cluster.may_stop(a)
    clear_firewall(c.host)
    cluster.wait_for_alert("StatusWarning", fires=False)

    add_firewall_rule(c.host, f"ip saddr {a.host} drop")
    cluster.wait_for_status("a (10.0.0.1:7201) and c (10.0.0.3:7201) cannot reach each other")
    cluster.wait_for_one_verdict(a, b, c)
    assert cluster.must_not_stop(b)


def lose_a_large_entry(cluster: Incident, victim: Node) -> None:
    """Drops packets of more than 1,200 bytes between this node and the others, and sends the leader a large value."""
    for node in cluster.nodes.values():
        source = "10.0.0.1-10.0.0.3" if node == victim else victim.host
        add_firewall_rule(node.host, f"ip saddr {source} meta length > 1200 drop")
    with suppress(Rejected):
        body = {"lock": "large", "value": "0" * 1500}
        cluster.nodes["a"].request("/v1/acquire", body, palisade_timeout_ms="300").close()


def test_follower_that_gets_only_heartbeats_is_reported(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    lose_a_large_entry(cluster, c)
    assert cluster.must_not_stop(b)
    cluster.run_failing("palisade members remove b --yes")
    cluster.wait_for_grant()
    c.wait_for_log("large packets", 10)
    eventually("c is not ready", lambda: not c.is_ready(), 5)
    cluster.wait_for_status("c has a network link that drops large packets", 15)
    cluster.wait_for_alert("NoSpareNode")
    cluster.wait_for_alert("NodeSick c drops_large_packets")
    cluster.wait_for_one_verdict(a, b, c)

    b.stop()
    cluster.wait_for_failing_status(5)
    a.wait_for_log("commits nothing", 5)
    cluster.wait_for_alert("NoQuorum")
    for node in (a, b, c):
        clear_firewall(node.host)
    cluster.wait_for_grant()


def test_leader_whose_link_drops_large_packets_is_replaced_once(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    lose_a_large_entry(cluster, a)
    cluster.wait_for_grant()
    cluster.wait_for_new_leader(5)
    a.wait_for_log("large packets", 5)
    eventually("b may not be stopped", lambda: cluster.must_not_stop(b), 15)
    term = json.loads(b.get("/v1/cluster"))["term"]
    cluster.wait_for_alert("NodeSick a drops_large_packets")
    cluster.wait_for_one_verdict(a, b, c)
    cluster.wait_for_status("a has a network link that drops large packets", 5)
    cluster.wait_for_grant(5)
    assert json.loads(b.get("/v1/cluster"))["term"] == term


def test_round_trips_of_500_ms_work_and_longer_ones_name_the_setting(cluster: Incident) -> None:
    a, b, c = cluster.prepare()
    cluster.write("round-trip", "0")
    relay = f"{sys.executable} '{Path(__file__).with_name('delay.py')}'"
    for node in (a, b, c):
        cluster.spawn(node.there(f"{relay} {node.host} 7201 7202 ../../round-trip"))
        node.configure(listen_peer=f"{node.host}:7202")
    cluster.begin()
    cluster.write("round-trip", "500")
    # An idle leader depends on its heartbeats alone.
    time.sleep(3)
    # An acquire, a renewal and a release each take several round trips.
    cluster.run("timeout 20 palisade lock night -- true")
    cluster.wait_for_status("may fail 1 more node", 10)
    cluster.wait_for_one_verdict(a, b, c)
    cluster.run("timeout 20 palisade members transfer")

    cluster.write("round-trip", "1300")
    a.wait_for_log("Increase election_timeout_ms", 15)
    # A follower needs further round trips, which can exceed the command's timeout.
    cluster.environment["PALISADE_ENDPOINTS"] = cluster.leader().url
    cluster.wait_for_status("increase election_timeout_ms", 15)
    cluster.wait_for_alert("StatusWarning timing")


def test_failovers_work_while_names_do_not_resolve(cluster: Incident, tmp_path: Path) -> None:
    addresses = {f"{name}.locks.test": address for name, address in zip("abc", MACHINES, strict=False)}
    hosts, records = tmp_path / "hosts", "".join(f"{address} {name}\n" for name, address in addresses.items())
    hosts.write_text(records)
    cluster.write("resolv.conf", f"nameserver {OPERATOR}\n")
    cluster.enter_context(replaced("/etc/hosts", hosts))
    cluster.enter_context(replaced("/etc/resolv.conf", tmp_path / "resolv.conf"))
    cluster.prepare([f"{name},{address}" for name, address in addresses.items()])
    a, b, c = cluster.begin()
    # This client knows only names, and holds its lock through both failures.
    endpoints = ",".join(f"https://{name}:7101" for name in addresses)
    script = "touch holds; until [ -e enough ]; do sleep 0.2; done"
    holder = cluster.spawn(f"exec palisade lock held -- sh -c '{script}'", PALISADE_ENDPOINTS=endpoints)
    eventually("a client holds a lock", (tmp_path / "holds").exists)

    hosts.write_text("")
    a.kill()
    cluster.wait_for_grant()
    b.wait_for_log("does not resolve, so its last address is used")
    cluster.wait_for_one_verdict(b, c)
    hosts.write_text(records)
    b.wait_for_log("resolves again")
    cluster.start(a)
    cluster.make_leader(b)

    # Now the name server hangs.
    add_firewall_rule(OPERATOR, "udp dport 53 counter drop")
    hosts.write_text("")
    began = time.monotonic()
    b.kill()
    cluster.wait_for_grant()
    a.wait_for_log("does not resolve, so its last address is used")
    [queries] = re.findall(r"packets (\d+)", cluster.run("nft list ruleset"))
    assert 0 < int(queries) < 100 * (time.monotonic() - began)

    cluster.write("enough", "")
    assert holder.wait(PATIENCE) == 0, "the client has lost its lock"
