"""Prometheus and HAProxy can watch a sidecar, and a node can tell which program calls it."""

import os
import signal
import socket
import subprocess
from pathlib import Path

from candidates import FAIL, LIVING_APP, Election, ask
from cluster import PATIENCE, eventually, free_ports, serving


def test_metrics_follow_the_leadership(election: Election) -> None:
    one = election.add("--ttl=15s")
    election.wait_for_leader()
    two = election.add("--ttl=5m")
    election.wait_for_standby()
    token = ask(f"{one.url}/is-leader")[1]["token"]
    eventually("both know the leader", lambda: one.metric("fencing_token") == two.metric("fencing_token") == token)
    eventually("both have read", lambda: one.metrics("cluster") == two.metrics("cluster") == {"reachable": 1})
    for candidate, leads in [(one, 1), (two, 0)]:
        assert candidate.metric("is_leader") == candidate.metric("elections_won_total") == leads
        assert candidate.metric("leaders_seen_total") == 1
        assert candidate.metrics("losses_total") == candidate.metrics("hook_failures_total") == {}
        subprocess.run(["promtool", "check", "metrics"], input=candidate.scrape(), text=True, check=True)

    subprocess.run(["palisade", "force-release", "app", "--yes", "--endpoints", election.cluster.urls[0]], check=True)
    eventually("the standby leads", two.is_leader)
    eventually("both have seen it", lambda: one.metric("leaders_seen_total") == two.metric("leaders_seen_total") == 2)
    assert one.metric("fencing_token") == two.metric("fencing_token") > token
    assert (one.metric("is_leader"), two.metric("is_leader")) == (0, 1)
    assert one.metrics("losses_total") == {"revoked": 1}


def test_failures_of_each_hook_are_counted(election: Election) -> None:
    one = election.add("--ttl=5m", LIVING_APP, f"--on-leader={FAIL}", on_elected=FAIL, on_lost=FAIL)
    eventually("--on-lost is retried", lambda: one.calls().count("lost") >= 3)
    failures = one.metrics("hook_failures_total")
    assert (failures["on_elected"], failures["on_lost"]) == (1, 1)
    assert one.metrics("resignations_total") == {"on_elected": 1}
    one.set_hooks()
    election.wait_for_leader()
    eventually("--on-leader has failed", lambda: "on_leader" in one.metrics("hook_failures_total"))


def test_haproxy_finds_the_leader_with_its_default_method(election: Election, tmp_path: Path) -> None:
    one = election.add("--ttl=5m")
    election.wait_for_leader()
    two = election.add("--ttl=5m")
    election.wait_for_standby()
    port, config = free_ports(1)[0], tmp_path / "haproxy.cfg"
    config.write_text(f"""
listen app
    bind 127.0.0.1:{port}
    mode http
    timeout connect 1m
    timeout client 1m
    timeout server 1m
    timeout check 1m
    option httpchk /is-leader
    default-server check inter 200ms fall 1 rise 1
    server one 127.0.0.1:{one.port}
    server two 127.0.0.1:{two.port}
""")

    def serves_only(leader: str) -> bool:
        # The sidecars stand for their apps. HAProxy's own 503 is not JSON.
        try:
            bodies = [ask(f"http://127.0.0.1:{port}/leader")[1] for _ in range(10)]
        except ValueError:
            return False
        return all(it.get("is_self") and it["name"] == leader for it in bodies)

    with serving(["haproxy", "-db", "-n", "100", "-f", str(config)], tmp_path / "haproxy.log", port):
        eventually("only the leader gets requests", lambda: serves_only(one.name))
        os.kill(one.pid(), signal.SIGUSR1)
        eventually("only its successor gets requests", lambda: serves_only(two.name))
    # A bare `option httpchk` asks for this. It must not make a standby look healthy.
    assert ask(f"{one.url}/", "OPTIONS")[0] == 405


def test_user_agent_names_the_command_line_and_its_version() -> None:
    version = subprocess.check_output(["palisade", "--version"], text=True).split()[1]
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(PATIENCE)
        endpoint = f"http://127.0.0.1:{server.getsockname()[1]}"
        with subprocess.Popen(["palisade", "locks", "--endpoints", endpoint]) as process:
            with server.accept()[0] as connection:
                request = connection.recv(4096).decode()
            process.kill()
    assert f"\r\nuser-agent: palisade-cli/{version}\r\n" in request
