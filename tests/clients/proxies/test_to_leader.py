"""Tests haproxy-to-leader.cfg, unchanged, in front of real sidecars. dnsmasq is the headless Service."""

import http.server
import socketserver
import subprocess
import threading
import time
import urllib.request
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from client_program import ROOT
from cluster import PATIENCE, Cluster, eventually
from lab.network import MACHINES, OPERATOR, on

NAME = "app.default.svc.cluster.local"
PROXY = MACHINES[0]


class App(http.server.BaseHTTPRequestHandler):
    """Stands for the app in all pods, and responds with the pod's address."""

    def do_GET(self) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(self.connection.getsockname()[0].encode())


def read(url: str) -> str:
    with urllib.request.urlopen(url, timeout=PATIENCE) as response:
        return str(response.read().decode())


class Deployment:
    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.stack, self.hosts = stack, folder / "hosts"
        self.cluster = stack.enter_context(closing(Cluster(1)))
        self.sidecars: dict[str, subprocess.Popen[bytes]] = {}
        self.serve(socketserver.ThreadingTCPServer(("", 8080), App))
        self.hosts.touch()
        self.dns = self.start_dns()
        self.proxy = self.start_proxy()

    def serve(self, server: socketserver.BaseServer) -> None:
        threading.Thread(target=self.stack.enter_context(server).serve_forever).start()
        self.stack.callback(server.shutdown)

    def start(self, *command: str | Path) -> subprocess.Popen[bytes]:
        process = self.stack.enter_context(subprocess.Popen(command))
        self.stack.callback(process.kill)
        return process

    def start_dns(self) -> subprocess.Popen[bytes]:
        options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/cluster.local/"]
        return self.start("dnsmasq", *options, "--edns-packet-max=4096", f"--addn-hosts={self.hosts}")

    def start_proxy(self) -> subprocess.Popen[bytes]:
        file = ROOT / "lock-service/deploy/haproxy-to-leader.cfg"
        return self.start(*on(PROXY).split(), "haproxy", "-db", "-n", "400", "-f", file)

    def start_sidecar(self, pod: str) -> None:
        options = ["--endpoints", self.cluster.urls[0], "--election=app", "--ttl=60s", f"--http={pod}:4040"]
        self.sidecars[pod] = self.start("palisade", "sidecar", f"--id={pod}", *options)

    def add_pods(self, numbers: range) -> None:
        for pod in (f"10.0.0.{number}" for number in numbers):
            subprocess.run(["ip", "address", "add", pod, "dev", "switch"], check=True)
            self.start_sidecar(pod)
        self.update_dns()

    def stop_sidecar(self, pod: str) -> None:
        sidecar = self.sidecars.pop(pod)
        sidecar.terminate()
        sidecar.wait(PATIENCE)

    def update_dns(self) -> None:
        self.hosts.write_text("".join(f"{pod} {NAME}\n" for pod in self.sidecars))
        self.stop(self.dns)
        self.dns = self.start_dns()

    def stop(self, process: subprocess.Popen[bytes]) -> None:
        process.kill()
        process.wait()

    def find_served_leader(self) -> str:
        """Raises `OSError` unless HAProxy sends a request to the leader."""
        pod = read(f"http://{PROXY}:8080")
        read(f"http://{pod}:4040/is-leader")
        return pod

    def fail_over(self) -> None:
        """Restarts the leader's sidecar, which then waits at the end of the queue."""
        leader = eventually("HAProxy finds the leader", self.find_served_leader)
        self.stop_sidecar(leader)
        eventually("HAProxy finds the successor", self.find_served_leader)
        self.start_sidecar(leader)


def test_leader_is_found_among_many_pods_and_after_restarts(tmp_path: Path, stack: ExitStack) -> None:
    app = Deployment(stack, tmp_path)
    app.add_pods(range(10, 18))
    app.fail_over()
    # 512 bytes of DNS have room for 29 addresses.
    app.add_pods(range(100, 140))
    for _ in range(len(app.sidecars)):
        app.fail_over()

    for pod in list(app.sidecars):
        app.stop_sidecar(pod)
    app.add_pods(range(200, 202))
    app.fail_over()

    app.stop(app.proxy)
    app.start_proxy()
    app.fail_over()


@pytest.mark.parametrize("code", [0, 2, 3, 5], ids=["no server", "SERVFAIL", "NXDOMAIN", "REFUSED"])
def test_leader_is_served_without_dns(code: int, tmp_path: Path, stack: ExitStack) -> None:
    class FailingDns(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            query, connection = self.request
            connection.sendto(query[:2] + bytes([0x81, 0x80 | code]) + query[4:], self.client_address)

    app = Deployment(stack, tmp_path)
    app.add_pods(range(10, 12))
    app.fail_over()
    app.stop(app.dns)
    if code:
        app.serve(socketserver.UDPServer((OPERATOR, 53), FailingDns))
    until = time.monotonic() + 65
    while time.monotonic() < until:
        app.find_served_leader()
        time.sleep(0.5)
    app.fail_over()
