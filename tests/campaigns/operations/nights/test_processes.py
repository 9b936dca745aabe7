"""Nodes are stopped, crash, or cannot write their log."""

import os

import pytest
from cluster import eventually
from incident import Incident
from lab.node import Rejected


def test_logs_explain_without_an_error_that_one_node_too_many_was_stopped(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    b.wait_for_log("a leader was elected")
    a.stop()
    cluster.wait_for_grant()
    cluster.wait_for_alert("NodeLost")
    cluster.wait_for_one_verdict(b, c)
    eventually("the election is logged", lambda: b.log.read_text().count("a leader was elected") > 1)

    b.stop()
    c.wait_for_log("has no quorum")
    cluster.wait_for_alert("NoQuorum")
    cluster.wait_for_status("The last node")
    cluster.wait_for_one_verdict(c)

    b.start()
    c.wait_for_log("has regained quorum")
    # b responds to heartbeats a moment before it has the newest entries.
    cluster.retry("palisade members remove a --yes")
    c.wait_for_log('"a member was removed"')
    for _ in range(3):
        with pytest.raises(Rejected):
            c.get("/v1/locks", token="wrong")
    c.wait_for_log('"source":"10.0.0.254"')
    assert c.log.read_text().count("rejected a caller") == 1
    cluster.stop_all()
    assert [line for node in (a, b, c) for line in node.log.read_text().splitlines() if "ERROR" in line] == []


def test_follower_that_keeps_crashing_is_reported_although_it_is_back_each_time(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    for _ in range(3):
        c.kill()
        cluster.start(c)
    cluster.wait_for_alert("StatusWarning crashes")
    assert cluster.must_not_stop(b)
    cluster.make_leader(b)
    cluster.wait_for_status("c keeps crashing")
    cluster.wait_for_one_verdict(a, b, c)


def test_leader_serves_and_stops_while_nobody_reads_its_log(cluster: Incident) -> None:
    a, b, c = cluster.prepare()
    a.variables["PALISADE_LOG"] = "debug,openraft=debug"
    a.log = cluster.directory / "a.pipe"
    os.mkfifo(a.log)
    cluster.callback(os.close, os.open(a.log, os.O_RDWR))
    cluster.begin()
    cluster.wait_for_alert("LogNotRead")
    b.stop()
    cluster.wait_for_grant()
    cluster.wait_for_one_verdict(a, c)

    cluster.retry("timeout 1 cat a.pipe >>a.log || grep 'log lines were dropped' a.log")
    fill = "timeout 1 dd if=/dev/zero of=a.pipe bs=4096 count=1 status=none"
    eventually("the pipe is full again", lambda: cluster.execute(fill).returncode, 10)
    a.stop(limit=20)
