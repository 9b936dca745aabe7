"""Tests nginx.conf and haproxy.cfg in front of a cluster."""

import signal
import subprocess
import time
import urllib.request
from contextlib import AbstractContextManager, ExitStack, closing
from pathlib import Path

import pytest
from cluster import ANY_CERTIFICATE, PATIENCE, Cluster, eventually, free_ports, get, serving
from lab.network import OPERATOR, add_firewall_rule
from servers import configure_haproxy, configure_nginx, make_certificates

PORT = 443
URL = f"https://127.0.0.1:{PORT}"


def start_cluster(nodes: int, folder: Path, stack: ExitStack) -> Cluster:
    make_certificates(folder)
    tls = ["--http-cert", f"{folder}/server.crt", "--http-key", f"{folder}/server.key"]
    return stack.enter_context(closing(Cluster(nodes, options=tls, real_time=True)))


def balancer(proxy: str, cluster: Cluster, folder: Path) -> AbstractContextManager[None]:
    """Both files name only three nodes."""
    file = folder / "proxy.conf"
    if proxy == "nginx":
        file.write_text(configure_nginx(folder, cluster.urls[:3], PORT))
        return serving(["nginx", "-e", "stderr", "-c", str(file)], folder / "proxy.log", PORT)
    file.write_text(configure_haproxy(folder, cluster.urls[:3], [PORT, *free_ports(4)]))
    return serving(["haproxy", "-db", "-f", str(file)], folder / "proxy.log", PORT)


def request() -> bytes:
    with urllib.request.urlopen(f"{URL}/healthz", timeout=PATIENCE, context=ANY_CERTIFICATE) as response:
        return bytes(response.read())


def time_request() -> float:
    """Retries like a client: HAProxy closes the requests at a node that fails its health check."""
    start = time.monotonic()
    eventually("the proxy serves", request)
    return time.monotonic() - start


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("proxy", ["nginx", "haproxy"])
def test_holder_keeps_its_lock_through_restarts(proxy: str, nodes: int, tmp_path: Path, stack: ExitStack) -> None:
    cluster = start_cluster(nodes, tmp_path, stack)
    options = ["--endpoints", URL, "--ca", f"{tmp_path}/ca.crt", "--ttl", "10s", "--wait", "60s"]
    holder = stack.enter_context(subprocess.Popen(["palisade", "lock", "job", *options, "--", "sleep", "600"]))
    stack.callback(holder.terminate)
    # Longer than the proxies remember a response from DNS.
    until = time.monotonic() + 60
    while time.monotonic() < until:
        # Each round also restarts the proxy.
        with balancer(proxy, cluster, tmp_path):
            eventually("the lock is held", lambda: get(f"{URL}/v1/locks?prefix=job")["locks"])
            for stop in (signal.SIGTERM, signal.SIGKILL):
                for node in range(nodes):
                    cluster.processes[node].send_signal(stop)
                    cluster.processes[node].communicate()
                    # HAProxy rejects requests while no node is ready, which is the case during an election.
                    for _ in range(6):
                        eventually("the proxy serves", request, limit=0 if proxy == "nginx" else 5)
                    cluster.restart(node)
                    assert holder.poll() is None


@pytest.mark.parametrize("proxy", ["nginx", "haproxy"])
def test_dead_machine_delays_few_requests(proxy: str, tmp_path: Path, stack: ExitStack) -> None:
    cluster = start_cluster(3, tmp_path, stack)
    add_firewall_rule(OPERATOR, f"tcp dport {cluster.urls[0].rpartition(':')[2]} drop")
    stack.enter_context(balancer(proxy, cluster, tmp_path))
    times = [time_request() for _ in range(60)]
    assert max(times) < 3 and sum(seconds > 0.9 for seconds in times) <= 10, times
