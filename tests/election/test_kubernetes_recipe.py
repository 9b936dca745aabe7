"""Runs the commands, ConfigMaps and probes of the Kubernetes recipe without Kubernetes.

Each pod is a network namespace, and dnsmasq is the headless Service. Only the mount paths, the cluster's address and
its credentials differ from the manifests. tests/deployment/test-kubernetes applies them to a real Kubernetes.
"""

from __future__ import annotations

import os
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
import yaml
from candidates import status_of
from cluster import PATIENCE, Cluster, eventually, lay_cables
from lab.network import machines, replaced

HOST = "10.9.0.254"
ADDRESSES = [f"10.9.0.{number}" for number in range(1, 5)]


def load(name: str) -> dict[str, Any]:
    documents = yaml.safe_load_all(Path("lock-service/deploy/kubernetes", name).read_text())
    return {document["kind"]: document for document in documents}


APP, PROXY = load("app-with-sidecar.yaml"), load("leader-service.yaml")


class Pod:
    def __init__(self, number: int, manifest: dict[str, Any], directory: Path, endpoints: str, stack: ExitStack):
        self.name, self.address = f"n{number}", ADDRESSES[number]
        spec = manifest["Deployment"]["spec"]["template"]["spec"]
        self.containers = spec.get("initContainers", []) + spec["containers"]
        self.ports = {port["name"]: port["containerPort"] for it in self.containers for port in it["ports"]}
        volume = directory / self.name
        volume.mkdir()
        for name, text in manifest["ConfigMap"]["data"].items():
            (volume / name).write_text(text)
        environment = {"PATH": os.environ["PATH"], "HOSTNAME": self.name, "PALISADE_ENDPOINTS": endpoints}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        for container in self.containers:
            words = container["command"] + container.get("args", [])
            mount = container["volumeMounts"][0]["mountPath"]
            for old, new in {"$(POD_NAME)": self.name, "$(POD_IP)": self.address, mount: str(volume)}.items():
                words = [word.replace(old, new) for word in words]
            process = stack.enter_context(subprocess.Popen(["ip", "netns", "exec", self.name, *words], env=environment))
            stack.callback(process.kill)
            self.processes[container["name"]] = process

    def passes(self, *kinds: str) -> bool:
        probes = [container[kind] for container in self.containers for kind in kinds if kind in container]
        assert probes
        return all(self.passes_probe(probe) for probe in probes)

    def passes_probe(self, probe: dict[str, Any]) -> bool:
        if "tcpSocket" in probe:
            with socket.socket() as connection:
                connection.settimeout(PATIENCE)
                return connection.connect_ex((self.address, self.ports[probe["tcpSocket"]["port"]])) == 0
        return status_of(self.url(probe["httpGet"]["port"], probe["httpGet"]["path"])) == 200

    def url(self, port: str, path: str) -> str:
        return f"http://{self.address}:{self.ports[port]}{path}"


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def serve_dns(pods: list[Pod], directory: Path, stack: ExitStack) -> None:
    (directory / "resolv.conf").write_text(f"nameserver {HOST}\n")
    stack.enter_context(replaced("/etc/resolv.conf", directory / "resolv.conf"))
    name = f"{APP['Service']['metadata']['name']}.default.svc.cluster.local"
    command = ["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--local=/cluster.local/"]
    records = [f"--host-record={name},{pod.address}" for pod in pods]
    stack.callback(stack.enter_context(subprocess.Popen(command + records)).kill)


def test_service_reaches_only_the_leader(tmp_path: Path, stack: ExitStack) -> None:
    assert os.environ.get("INSIDE_NAMESPACES") == "yes", "this test changes network and mounts: use tests/election/run"
    lay_cables(ADDRESSES)
    cluster = stack.enter_context(closing(Cluster(1, hosts=[HOST], options=["--insecure"])))
    pods = [Pod(number, APP, tmp_path, cluster.urls[0], stack) for number in (0, 1)]
    eventually("leader and standby are ready", lambda: all(it.passes("startupProbe", "readinessProbe") for it in pods))

    misconfigured = Pod(2, APP, tmp_path, cluster.urls[0].replace("http:", "https:"), stack)
    eventually("the pod with wrong endpoints runs", lambda: misconfigured.passes("livenessProbe", "readinessProbe"))
    assert not misconfigured.passes("startupProbe")

    serve_dns(pods, tmp_path, stack)
    proxy = Pod(3, PROXY, tmp_path, "", stack)
    eventually("HAProxy is ready", lambda: proxy.passes("readinessProbe"))
    time.sleep(proxy.containers[0]["readinessProbe"]["initialDelaySeconds"])
    assert PROXY["Service"]["spec"]["selector"] == PROXY["Deployment"]["spec"]["template"]["metadata"]["labels"]
    service = proxy.url(PROXY["Service"]["spec"]["ports"][0]["targetPort"], "/")

    def ask() -> str:
        with urllib.request.urlopen(service, timeout=PATIENCE) as response:
            return str(response.read().decode().strip())

    def find_served_leader() -> list[Pod]:
        leaders = [pod for pod in pods if status_of(pod.url("election", "/is-leader")) == 200]
        return [pod for pod in leaders if all(ask() == pod.name for _ in range(20))]

    eventually("only the leader responds", find_served_leader)
    cluster.kill(0)
    eventually("nobody gets traffic during an outage", lambda: status_of(service) == 503)
    assert all(pod.passes("livenessProbe", "readinessProbe") for pod in [*pods, proxy])
    cluster.restart(0)
    leader = eventually("only the leader responds after the outage", find_served_leader)[0]

    leader.processes["app"].terminate()
    pods.remove(leader)
    eventually("only the successor responds", find_served_leader)


@pytest.mark.parametrize("has_ipv6", [True, False])
def test_proxy_uses_ipv6_only_if_its_pod_has_it(has_ipv6: bool, tmp_path: Path, stack: ExitStack) -> None:
    stack.enter_context(machines())
    inside = ["ip", "netns", "exec", "n0"]
    setting = f"echo {int(not has_ipv6)} >/proc/sys/net/ipv6/conf/all/disable_ipv6"
    subprocess.run([*inside, "sh", "-c", setting], check=True)
    Pod(0, PROXY, tmp_path, "", stack)

    def responds(host: str) -> bool:
        curl = [*inside, "curl", "--silent", "--noproxy", "*", f"http://{host}:8080"]
        return b"503" in subprocess.run(curl, capture_output=True, check=False).stdout

    eventually("HAProxy responds over IPv4", lambda: responds("127.0.0.1"))
    assert responds("[::1]") == has_ipv6
    # A kernel without IPv6 would refuse to create this socket.
    sockets = subprocess.check_output([*inside, "ss", "--ipv6", "--tcp", "--listening", "--no-header"])
    assert bool(sockets) == has_ipv6
