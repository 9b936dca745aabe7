"""What an operator sees and does during an incident. A `limit` is in seconds."""

import json
import uuid
from collections.abc import Sequence

from cluster import PATIENCE, eventually
from lab.network import MACHINES
from lab.node import Json, Node
from lab.secured_cluster import SecuredCluster
from lab.shell import retry
from scrapes import Monitor
from verdicts import wait_for_one_verdict


class Incident(SecuredCluster):
    def prepare(self, hosts: Sequence[str] = MACHINES[:3]) -> list[Node]:
        """Sets up three nodes with default settings, each on its own machine."""
        return self.set_up(hosts, real_time=True, default_ports=True)

    def begin(self) -> list[Node]:
        """Starts the nodes, makes a the leader, and watches the alerts."""
        nodes = list(self.nodes.values()) or self.prepare()
        self.start()
        self.make_leader(nodes[0])
        self.monitor = Monitor(self)
        return nodes

    def wait_for_grant(self, limit: float = 10) -> None:
        # Each try takes another lock, because an unanswered request may still get its lock.
        retry(lambda: self.run(f"timeout --signal KILL 3 palisade lock {uuid.uuid4()} -- true"), limit)

    def wait_for_status(self, words: str, limit: float = PATIENCE) -> None:
        def check() -> None:
            status = self.execute("palisade status 2>&1").stdout
            assert words in status, f"{words!r} is not in: {status}"

        retry(check, limit)

    def wait_for_failing_status(self, limit: float) -> None:
        eventually("status fails", lambda: self.execute("palisade status").returncode == 69, limit)

    def wait_for_alert(self, start: str, fires: bool = True) -> None:
        self.monitor.wait_for(start, fires)

    def wait_for_one_verdict(self, *nodes: Node) -> None:
        wait_for_one_verdict(self.monitor, *nodes)

    def wait_for_new_leader(self, limit: float) -> None:
        eventually("b or c leads", lambda: self.nodes["b"].is_leader() or self.nodes["c"].is_leader(), limit)

    def may_stop(self, node: Node) -> bool:
        return self.execute(f"palisade members may-stop {node.name}").returncode == 0

    def must_not_stop(self, node: Node) -> bool:
        """Unlike `not may_stop`, this is false if the command gets no response."""
        return self.execute(f"palisade members may-stop {node.name}").stdout.startswith("no:")

    def hold_job(self, ttl: str = "10m", **variables: str) -> int:
        """Starts a program that holds the lock `job`, and returns its fencing token."""
        self.spawn(f"exec palisade lock job --ttl {ttl} -- sleep 1000", **variables)
        return eventually("a program holds a lock", self.fencing_tokens_of_job)[0]

    def fencing_tokens_of_job(self) -> list[int]:
        locks = json.loads(self.run("palisade locks --json"))
        return [holder["token"] for lock in locks if lock["lock"] == "job" for holder in lock["holders"]]

    def assert_still_serves(self, fencing_token: int) -> None:
        """Locks are granted, and the program of `hold_job` has kept its lock."""
        self.retry("palisade lock other --wait 5s -- true")
        assert self.fencing_tokens_of_job() == [fencing_token]

    def wait_for_voters(self, count: int) -> None:
        eventually(f"there are {count} voters", lambda: sum(it["voter"] for it in self._members()) == count)

    def wait_for_members(self, *hosts: str) -> None:
        """Waits until exactly the members at these hosts are reachable."""

        def reachable() -> set[str]:
            return {it["peer_address"].removesuffix(":7201") for it in self._members() if it["reachable"]}

        eventually(f"the members are {hosts}", lambda: reachable() == set(hosts))

    def _members(self) -> list[Json]:
        return list(json.loads(self.execute("palisade status --json").stdout or "{}").get("members", []))

    def stop_all(self) -> None:
        for node in self.running():
            node.stop()
