"""The case for the cluster that `palisade login` has stored."""

from __future__ import annotations

import json
import os
from pathlib import Path

from client_program import Program
from cluster import PALISADED, eventually
from lab.secured_cluster import SecuredCluster
from users import ACQUIRE, LONG_TTL_MS, User

GRANTED = '"ok": {"token": '


def test_client_finds_the_cluster_of_the_login_or_says_what_is_wrong(user: User, tmp_path: Path) -> None:
    def check(expected: str, **variables: str) -> None:
        """Starts the program again. Its response or log must contain `expected`, and not the access token."""
        program = Program(user.program.command, **{"HOME": str(tmp_path), **variables})
        answer = program.ask("open")

        def is_final() -> bool:
            nonlocal answer
            answer = program.ask("lock", name=os.urandom(8).hex(), ttl_ms=LONG_TTL_MS, timeout_ms=0)
            return answer.get("error") != "unavailable"

        if "ok" in answer:
            # On a busy machine, Java can need longer to start TLS than the client waits.
            eventually("the client reaches the node", is_final)
        text = json.dumps(answer) + program.close()
        assert expected in text and token not in text, variables

    with SecuredCluster(tmp_path) as cluster:
        cluster.environment["PATH"] = f"{Path(PALISADED).parent.resolve()}:{os.environ['PATH']}"
        url, stranger = cluster.set_up()[0].url, user.nodes.urls[0]
        cluster.start()
        login = f"palisade login {url} --ca '{cluster.ca}' --name main <'{cluster.token_file}'"
        cluster.retry(f"unset ${{!PALISADE_*}}; {login}")
        file, token = tmp_path / ".config/palisade/clusters.json", cluster.token_file.read_text().strip()

        check(GRANTED)
        elsewhere = {"HOME": "/", "XDG_CONFIG_HOME": f"{tmp_path}/.config"}
        check(GRANTED, PALISADE_CLUSTER="main", PALISADE_ENDPOINTS=f"{url}/", **elsewhere)
        check(GRANTED, PALISADE_ENDPOINTS=url)
        check("unauthenticated", PALISADE_TOKEN="wrong")
        check(GRANTED, PALISADE_ENDPOINTS=stranger)
        assert {it.headers["authorization"] for it in user.nodes.to(ACQUIRE)} == {None}, "a stranger got the token"
        check("different clusters", PALISADE_CLUSTER="main", PALISADE_ENDPOINTS=stranger)
        check("main", PALISADE_CLUSTER="nowhere")
        check("palisade login", HOME="/nowhere")
        stored = file.read_text()
        for corrupt in (stored[: len(stored) // 2], stored.replace("endpoints", "nodes")):
            file.write_text(corrupt)
            check(str(file))
