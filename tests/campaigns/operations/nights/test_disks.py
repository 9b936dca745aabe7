"""Disks hang, lose their data, or go back in time."""

import json
import shutil
import signal
import zlib
from pathlib import Path

import pytest
from cluster import PATIENCE, eventually
from incident import Incident
from lab.node import Node, Rejected


@pytest.fixture
def disks_can_hang(cluster: Incident) -> None:
    """The syncs of a node hang while the file NODE.hangs exists: see hanging-disk.c."""
    cluster.run(f"cc -shared -fPIC -o hanging-disk.so '{Path(__file__).with_name('hanging-disk.c')}'")
    for node in cluster.prepare():
        node.variables["LD_PRELOAD"] = f"{cluster.directory}/hanging-disk.so"
        node.variables["HANGING_DISK"] = f"{cluster.directory}/{node.name}.hangs"


@pytest.mark.usefixtures("disks_can_hang")
def test_hanging_disk_of_an_idle_follower_is_reported(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    cluster.write("c.hangs", "")
    # `palisade members transfer` would wait a minute for c.
    [id_of_c] = [it["node_id"] for it in json.loads(a.get("/v1/cluster"))["members"] if it["name"] == "c"]
    with pytest.raises(Rejected, match="member_not_ready"):
        a.post("/v1/cluster/transfer", to_node_id=id_of_c)
    cluster.run_failing("palisade members remove b --yes")
    assert cluster.must_not_stop(b)
    cluster.wait_for_grant()
    cluster.wait_for_status("c has a stalled disk", 10)
    c.wait_for_log("the disk is stalled", 5)
    eventually("c is not ready", lambda: not c.is_ready(), 5)
    cluster.wait_for_alert("NodeSick c disk_hangs")
    cluster.wait_for_one_verdict(a, b, c)
    assert a.is_leader()
    cluster.run("rm c.hangs; palisade members may-stop b --wait 20s")


@pytest.mark.usefixtures("disks_can_hang")
def test_leader_with_a_hanging_disk_is_replaced(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    cluster.write("a.hangs", "")
    cluster.wait_for_grant()
    cluster.wait_for_new_leader(10)
    cluster.wait_for_grant()
    a.wait_for_log("the disk is stalled", 5)
    eventually("a is not ready", lambda: not a.is_ready(), 5)
    cluster.wait_for_status("a has a stalled disk", 5)
    eventually("b may not be stopped", lambda: cluster.must_not_stop(b), 5)
    eventually("a may be stopped", lambda: cluster.may_stop(a), 5)
    cluster.wait_for_alert("NodeSick a disk_hangs")
    cluster.wait_for_one_verdict(a, b, c)
    assert "NoQuorum" not in cluster.monitor.alerts()

    # Somebody stops another node, although told not to.
    b.stop()
    cluster.wait_for_failing_status(5)
    cluster.run("rm a.hangs")
    cluster.wait_for_grant()


@pytest.mark.usefixtures("disks_can_hang")
def test_leader_is_replaced_if_only_the_sync_of_its_snapshot_hangs(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    cluster.write("a.hangs", "/snapshots/")
    a.post("/v1/cluster/snapshot")
    cluster.wait_for_grant()
    a.wait_for_log("a write of a snapshot does not complete", 15)
    cluster.wait_for_new_leader(10)
    cluster.wait_for_grant()
    cluster.wait_for_status("a has a stalled disk", 5)
    cluster.wait_for_alert("NodeSick a disk_hangs")
    cluster.wait_for_one_verdict(a, b, c)


def test_running_nodes_with_deleted_data_are_reported_and_replaced(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    cluster.run("rm -r palisade-cluster/{b,c}/data")
    assert cluster.must_not_stop(a)
    b.wait_for_log("was deleted or replaced")
    cluster.wait_for_alert("NodeSick c data_lost")
    cluster.wait_for_one_verdict(a, b, c)
    for node in (b, c):
        cluster.run(f"palisade members remove {node.name} --yes --endpoints {a.url}")
        node.process.wait(PATIENCE)
        node.start()
        cluster.wait_for_status("of 3 voters are healthy")
    cluster.wait_for_status("3 of 3 voters are healthy")
    cluster.wait_for_one_verdict(a, b, c)


def test_comparison_stops_a_node_with_a_flipped_bit(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    c.post("/v1/acquire", lock="job", owner="alice", ttl_ms=600_000)
    c.post("/v1/cluster/snapshot")
    [snapshot] = eventually("c has written a snapshot", lambda: list(c.directory.glob("data/snapshots/*.snapshot")))
    c.stop()
    # Faulty memory has changed the owner before the snapshot was written, so the file's checksum is right.
    data = snapshot.read_bytes()[:-4].replace(b"alice", b"alicd")
    snapshot.write_bytes(data + zlib.crc32(data).to_bytes(4, "little"))
    c.start()
    eventually("a comparison stops c", lambda: cluster.execute("palisade members compare") and not c.is_running())
    assert "its state at log index" in c.log.read_text()
    cluster.wait_for_grant()
    cluster.wait_for_status("has diverged")
    cluster.wait_for_alert("NodeDiverged")
    cluster.wait_for_one_verdict(a, b)


def copy_disks(*nodes: Node) -> None:
    """Takes a snapshot of these machines' disks, all at the same moment."""
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    for node in nodes:
        shutil.copytree(node.directory, f"{node.directory}.disk")
    for node in nodes:
        node.process.send_signal(signal.SIGCONT)


def roll_back(*nodes: Node) -> None:
    """Kills the nodes, and returns their disks to their snapshots."""
    for node in nodes:
        node.kill()
    for node in nodes:
        shutil.rmtree(node.directory)
        shutil.copytree(f"{node.directory}.disk", node.directory)


def acquire_job(node: Node) -> int:
    """Returns the fencing token."""
    return int(node.post("/v1/acquire", lock="job", ttl_ms=600_000)["token"])


def test_rolled_back_follower_is_reported_and_repaired(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    copy_disks(c)
    for _ in range(3):
        cluster.wait_for_grant(PATIENCE)
    roll_back(c)
    c.start()
    a.wait_for_log("has lost log entries")
    cluster.wait_for_alert("DiskRolledBack")
    c.wait_until_ready()
    cluster.retry("palisade members compare")
    b.stop()
    cluster.wait_for_grant()
    cluster.wait_for_one_verdict(a, c)


def test_node_stops_if_a_rolled_back_majority_has_granted_its_lock_again(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    copy_disks(c)
    b.stop()
    first = acquire_job(a)
    for _ in range(3):
        cluster.wait_for_grant(PATIENCE)
    roll_back(c)
    a.kill()
    cluster.start(b, c)
    assert acquire_job(b) > first

    a.start()
    a.process.wait(10)
    assert "has diverged from the cluster's" in a.log.read_text()
    cluster.wait_for_grant()
    cluster.wait_for_status("has diverged")
    cluster.wait_for_alert("NodeDiverged")
    cluster.wait_for_one_verdict(b, c)

    cluster.run("mv palisade-cluster/a/data a.diverged; palisade members remove a --yes")
    cluster.start(a)
    cluster.retry("palisade members compare")
    cluster.wait_for_alert("NodeDiverged", fires=False)


def test_fencing_tokens_rise_after_all_disks_are_rolled_back(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    copy_disks(a, b, c)
    first = acquire_job(a)
    roll_back(a, b, c)
    cluster.start()
    second = acquire_job(a)
    assert second > first
    cluster.wait_for_one_verdict(a, b, c)

    # This time, the operator follows the handbook.
    roll_back(a, b, c)
    cluster.run(a.there("palisaded backup --config palisaded.toml ../../snapshot.backup"))
    cluster.run("for node in a b c; do mv palisade-cluster/$node/data $node.old; done")
    cluster.run(a.there("palisaded restore --config palisaded.toml --backup ../../snapshot.backup --keep-tokens admin"))
    cluster.start()
    with pytest.raises(Rejected, match="held_back"):
        acquire_job(a)
    cluster.run("palisade end-restore-hold --yes")
    assert acquire_job(a) > second
