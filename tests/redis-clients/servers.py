"""A cluster of Palisade, and a Redis with a replica, as processes on loopback."""

import json
import os
import signal
import socket
import subprocess
import threading
import time
import urllib.request

TIMEOUT_SECONDS = 60


def eventually(what, probe):
    """Calls `probe` until it returns a true value, and returns that value."""
    end = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < end:
        try:
            if value := probe():
                return value
        except OSError:
            pass
        time.sleep(0.05)
    raise AssertionError(f"{what} did not happen within {TIMEOUT_SECONDS} s")


def free_port(hosts):
    """A port that is free on all these addresses."""
    while True:
        with socket.socket() as first:
            first.bind((hosts[0], 0))
            port = first.getsockname()[1]
            try:
                for host in hosts[1:]:
                    with socket.socket() as other:
                        other.bind((host, port))
                return port
            except OSError:
                continue


class Palisade:
    """Three nodes with different IP addresses and the same ports, as on three machines."""

    hosts = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]

    def __init__(self, folder):
        self.http, self.peer, self.port = (free_port(self.hosts) for _ in range(3))
        peers = ",".join(f"{host}:{self.peer}" for host in self.hosts)
        program = os.environ["PALISADED"]
        self.nodes = []
        for host in self.hosts:
            log = open(folder / f"{host}.log", "w")
            arguments = [
                *["serve", "--name", host, "--data-dir", folder / host, "--initial-peers", peers],
                *["--listen-http", f"{host}:{self.http}", "--listen-peer", f"{host}:{self.peer}"],
                *["--listen-redis", f"{host}:{self.port}"],
            ]
            self.nodes.append(subprocess.Popen([program, *arguments], stderr=log))
        for host in self.hosts:
            eventually(f"{host} is ready", lambda: self.get(host, "/readyz"))
            eventually(f"{host} serves Redis", lambda: socket.create_connection((host, self.port)))

    def get(self, host, path):
        with urllib.request.urlopen(f"http://{host}:{self.http}{path}", timeout=5) as answer:
            return json.load(answer)

    def leader(self):
        """The number of the leader."""
        living = [host for host, node in zip(self.hosts, self.nodes) if node.poll() is None]

        def find():
            cluster = self.get(living[0], "/v1/cluster")
            name = (cluster["leader"] or {}).get("name")
            return name if name in living else None

        return self.hosts.index(eventually("a leader is elected", find))

    def kill(self, number):
        self.nodes[number].kill()
        self.nodes[number].wait()

    def cut_off(self, number):
        """Pauses the node, so that it acknowledges nothing."""
        self.nodes[number].send_signal(signal.SIGSTOP)

    def reconnect(self, number):
        self.nodes[number].send_signal(signal.SIGCONT)

    def stop(self):
        for node in self.nodes:
            if node.poll() is None:
                node.send_signal(signal.SIGCONT)
                node.kill()
                node.wait()


class Link:
    """Forwards connections to a server, until it is cut."""

    def __init__(self, host, port):
        self.target, self.is_cut = (host, port), False
        self.listener = socket.create_server((host, 0))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            try:
                server = socket.create_connection(self.target)
            except OSError:
                client.close()
                continue
            for ends in [(client, server), (server, client)]:
                threading.Thread(target=self.forward, args=ends, daemon=True).start()

    def forward(self, source, target):
        try:
            while data := source.recv(65536):
                if not self.is_cut:
                    target.sendall(data)
        finally:
            target.close()


class RedisWithReplica:
    """A Redis primary and its replica."""

    hosts = ["127.0.0.2", "127.0.0.3"]

    def __init__(self, folder):
        self.port = free_port(self.hosts)
        self.link = Link(self.hosts[0], self.port)
        of_primary = f"{self.hosts[0]} {self.link.port}"
        self.nodes = []
        for host, options in zip(self.hosts, [[], ["--replicaof", of_primary]]):
            data = folder / f"redis-{host}"
            data.mkdir()
            arguments = [
                *["--bind", host, "--port", str(self.port), "--dir", data, "--save", ""],
                *["--repl-diskless-sync-delay", "0", *options],
            ]
            node = subprocess.Popen(["redis-server", *arguments], stdout=subprocess.DEVNULL)
            self.nodes.append(node)

    def cut_off(self, number):
        assert number == 1
        self.link.is_cut = True

    def reconnect(self, number):
        pass

    kill, stop = Palisade.kill, Palisade.stop
