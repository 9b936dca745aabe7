"""A cluster from `palisaded setup`, with TLS between all parties, and access tokens."""

from collections.abc import Sequence
from pathlib import Path

from cluster import eventually, free_ports

from .node import Node
from .shell import Shell

LOOPBACK = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]


class SecuredCluster(Shell):
    """The operator's shell, and the nodes that it has set up."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.files = directory / "palisade-cluster"
        self.ca, self.token_file = self.files / "operator/http-ca.crt", self.files / "operator/admin.token"
        self.nodes: dict[str, Node] = {}

    def set_up(
        self, hosts: Sequence[str] = LOOPBACK, *, real_time: bool = False, default_ports: bool = False
    ) -> list[Node]:
        """Writes the files of the nodes a, b and c, and makes the shell their administrator. Starts nothing.

        A host can be a list such as `a.example,10.0.0.1`, which ends with the address. `default_ports` needs a network
        namespace of its own. The election timeout is so long that a busy machine causes no election. `real_time` keeps
        the default instead, for campaigns that measure what users see.
        """
        arguments = [f"{name}={host}" for name, host in zip("abc", hosts, strict=True)]
        self.run(f"palisaded setup --config-dir . --data-dir data {' '.join(arguments)}")
        http, peer = (7101, 7201) if default_ports else free_ports(2)
        for name, host in zip("abc", hosts, strict=True):
            node = self.nodes[name] = Node(self, name, host.split(",")[-1], self.files / name, http)
            node.config.write_text(node.config.read_text().replace(":7101", f":{http}").replace(":7201", f":{peer}"))
            if not real_time:
                node.configure(election_timeout_ms=2000)
        self.environment["PALISADE_ENDPOINTS"] = ",".join(node.url for node in self.nodes.values())
        self.environment |= {"PALISADE_CA": str(self.ca), "PALISADE_TOKEN_FILE": str(self.token_file)}
        return list(self.nodes.values())

    def start(self, *nodes: Node) -> None:
        """Starts these nodes, by default all, and waits until they are ready."""
        nodes = nodes or tuple(self.nodes.values())
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_until_ready()

    def running(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.is_running()]

    def leader(self) -> Node:
        return eventually("the cluster has a leader", lambda: [it for it in self.running() if it.is_leader()])[0]

    def make_leader(self, node: Node) -> None:
        self.retry(f"palisade members transfer {node.name}")
        eventually(f"{node.name} is the leader", node.is_leader)

    def add_token(self, name: str, options: str = "") -> str:
        """Returns a new access token, and writes it to NAME.token."""
        self.run(f"palisade token add {name} {options} --out {name}.token")
        return self.read_token(name)

    def read_token(self, name: str) -> str:
        return (self.directory / f"{name}.token").read_text().strip()
