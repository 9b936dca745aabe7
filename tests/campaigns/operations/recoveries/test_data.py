"""A cluster recovers from lost and full disks, wrong clocks and copies of its nodes."""

import shutil

import pytest
from cluster import PATIENCE, eventually
from incident import Incident
from lab.network import mounted
from lab.node import Node
from lab.shell import ROOT

TAKE_JOB = "palisade lock job --wait 5s -- true"


def test_nodes_wait_for_their_disks_and_then_for_a_restored_backup(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    cluster.add_token("gone")
    backup = ROOT / "lock-service/deploy/backup-palisade"
    cluster.run(f"mkdir backups; cd backups; '{backup}'", PALISADE_TOKEN_FILE=f"{cluster.files}/operator/backup.token")
    cluster.run("palisade token remove gone")
    held = cluster.hold_job()
    cluster.stop_all()
    # On two nodes, the time has passed. On the third, somebody has deleted the setting.
    for node, until in [(a, "2026-01-01"), (b, "2026-01-01"), (c, None)]:
        node.configure(bootstrap_until=until)
        (node.directory / "data").rename(node.directory / "disk")
        node.log.unlink()
        node.start()
    for node in (a, b, c):
        node.wait_for_log("will not bootstrap a new cluster")
    cluster.run_failing("palisade lock job --wait 1s -- true")
    for node in (a, b, c):
        cluster.run(f"cd '{node.directory}'; mv data below; mv disk data")
    # The nodes notice the mounted disks and fail, so that systemd restarts them.
    for node in (a, b, c):
        assert node.process.wait(PATIENCE) != 0
        node.start()
    cluster.assert_still_serves(held)

    cluster.stop_all()
    cluster.run("for node in a b c; do mkdir $node.old; mv palisade-cluster/$node/data/* $node.old; done")
    cluster.run(b.there("palisaded restore --backup ../../backups/*.backup --config palisaded.toml --hold-ms 0"))
    for node in (a, b, c):
        node.start()
    del cluster.environment["PALISADE_TOKEN_FILE"]
    cluster.run(f"palisade login {b.url},{a.url},{c.url} --ca '{cluster.ca}' <palisade-cluster/b/restored-admin.token")
    cluster.wait_for_voters(3)
    cluster.retry(TAKE_JOB)
    cluster.run_failing(TAKE_JOB, PALISADE_TOKEN_FILE="gone.token")
    cluster.run_failing(TAKE_JOB, PALISADE_TOKEN_FILE=str(cluster.token_file))


def test_new_cluster_continues_from_the_last_node(cluster: Incident) -> None:
    a, b, c = cluster.begin()
    held = cluster.hold_job()
    for node in (a, b):
        node.kill()
        shutil.rmtree(node.directory / "data")
    eventually("c has no leader", lambda: not c.is_ready())
    for node in (a, b):
        node.start()
    for node in (a, b):
        node.wait_for_log("waiting to be added")
    cluster.stop_all()

    cluster.run(c.there("palisaded verify --data-dir data | grep 'usable for .*palisaded backup'"))
    assert "are missing" in cluster.run(c.there("palisaded backup --config palisaded.toml last.backup"))
    cluster.run("mkdir c.old; mv palisade-cluster/c/data/* c.old")
    restore = "palisaded restore --backup last.backup --config palisaded.toml --keep-tokens admin --hold-ms 2000"
    cluster.run(c.there(restore))
    cluster.start(c)
    cluster.run_failing("palisade lock job --wait 100ms -- true")
    cluster.start(a, b)
    cluster.wait_for_voters(3)
    assert int(cluster.run("palisade lock job --wait 20s -- printenv PALISADE_FENCING_TOKEN")) > held


@pytest.mark.parametrize(("offset", "cause"), [("+400d", "expired"), ("-400d", "not valid yet")])
def test_node_with_an_invalid_certificate_names_the_cause_and_exits(cluster: Incident, offset: str, cause: str) -> None:
    _, _, c = cluster.begin()
    c.stop()
    clock = cluster.fake_clock(offset)
    assert cause in cluster.run_failing(c.there(f"timeout 20 {c.command}"), **clock)
    cluster.run_failing(c.there("palisaded check --config palisaded.toml"), **clock)
    cluster.run(TAKE_JOB)
    cluster.start(c)


def test_node_with_a_full_disk_exits_and_returns_with_free_space(cluster: Incident) -> None:
    _, _, c = cluster.prepare()
    disk = c.directory / "data"
    disk.mkdir()
    cluster.enter_context(mounted(disk, "-t", "tmpfs", "-o", "size=24m", "small"))
    c.configure(free_space_floor=0)
    cluster.begin()
    cluster.run_failing(f"dd if=/dev/zero of='{disk}/filler' bs=64k")
    load = "palisade bench --clients 16 --duration 2s --warm-up 0s"
    eventually("c exits", lambda: cluster.execute(load) and not c.is_running())
    assert "No space left" in c.log.read_text()
    cluster.run(TAKE_JOB)
    (disk / "filler").unlink()
    cluster.start(c)


def copy_to_another_machine(cluster: Incident, node: Node) -> Node:
    return Node(cluster, "copy", "10.0.0.4", shutil.copytree(node.directory, cluster.directory / "copy"))


def test_clone_of_a_running_machine_says_so_and_exits(cluster: Incident) -> None:
    _, _, c = cluster.begin()
    clone = copy_to_another_machine(cluster, c)
    clone.start()
    assert clone.process.wait(PATIENCE) == 1
    assert "is a copy of it" in clone.log.read_text()


def test_old_machine_of_a_moved_node_does_not_vote_beside_it(cluster: Incident) -> None:
    # The certificates of c are also valid at its new address.
    cluster.prepare(["10.0.0.1", "10.0.0.2", "10.0.0.3,10.0.0.4,10.0.0.3"])
    _, _, c = cluster.begin()
    c.stop()
    moved = copy_to_another_machine(cluster, c)
    moved.config.write_text(c.config.read_text().replace(c.host, moved.host))
    moved.configure(initial_peers=None)
    cluster.start(moved)
    moved.wait_for_log("has this node's new addresses")
    c.start()
    c.process.wait(PATIENCE)
    assert "already runs at 10.0.0.4:7201" in c.log.read_text()
