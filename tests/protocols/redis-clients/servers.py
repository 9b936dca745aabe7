"""A cluster of Palisade, and a Redis with a replica, as processes on loopback."""

import signal
import socket
import subprocess
import threading

from cluster import Cluster, free_ports


class Palisade(Cluster):
    """Three nodes with different IP addresses and the same ports, as on three machines."""

    def __init__(self):
        super().__init__(hosts=["127.0.0.2", "127.0.0.3", "127.0.0.4"], real_time=True)
        self.port = self.redis_ports[0]

    def cut_off(self, number):
        """Pauses the node, so that it acknowledges nothing."""
        self.processes[number].send_signal(signal.SIGSTOP)

    def reconnect(self, number):
        self.processes[number].send_signal(signal.SIGCONT)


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
        (self.port,) = free_ports(1)
        self.link = Link(self.hosts[0], self.port)
        of_primary = f"{self.hosts[0]} {self.link.port}"
        self.nodes = []
        for host, options in zip(self.hosts, [[], ["--replicaof", of_primary]], strict=True):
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

    def kill(self, number):
        self.nodes[number].kill()
        self.nodes[number].wait()

    def close(self):
        for number in range(len(self.nodes)):
            self.kill(number)
