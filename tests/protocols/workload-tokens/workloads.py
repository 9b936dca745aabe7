"""Three nodes, their issuers, and a workload that uses the command line."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cluster import ANY_CERTIFICATE, PATIENCE, eventually, free_ports, serving
from lab.node import Node
from lab.secured_cluster import SecuredCluster
from proxies.servers import make_certificates

KEY = "RS256-first"
CREDENTIALS = "what-the-issuer-wants"


def send(url: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> tuple[int, Any]:
    """Returns the status and the JSON of the response."""
    request = urllib.request.Request(url, body, headers or {})
    try:
        response = urllib.request.urlopen(request, timeout=PATIENCE, context=ANY_CERTIFICATE)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, json.load(response)


def expiry_of(token: str) -> int:
    return json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["exp"]


def wait_for_expiry(token: str) -> None:
    eventually("the token expires", lambda: time.time() > expiry_of(token) + 1)


class Issuer(contextlib.ExitStack):
    def __init__(self, folder: Path, port: int) -> None:
        super().__init__()
        self.folder, self.port = folder, port
        self.url = f"https://127.0.0.1:{port}"
        self.log = folder / f"{port}.log"
        self.tokens: list[str] = []
        self.pages = folder / f"{port}-pages.json"
        self.pages.write_text("{}")

    def start(self, *keys: str) -> None:
        """Starts or restarts the issuer, which then publishes only these keys."""
        self.close()
        command = ["node", os.environ["ISSUER_JS"], str(self.folder), str(self.port), *keys]
        self.enter_context(serving(command, self.log, self.port))

    def replace_page(self, path: str, body: Any, status: int = 200, **headers: str) -> None:
        """Gives this answer for the path, and the usual ones for all other paths."""
        new = self.pages.with_suffix(".new")
        new.write_text(json.dumps({path: {"status": status, "headers": headers, "body": body}}))
        new.replace(self.pages)

    def read_keys(self) -> dict[str, dict[str, Any]]:
        return {key["kid"]: key for key in send(f"{self.url}/jwks")[1]["keys"]}

    def issue(self, key: str = KEY, seconds: int = 3600, **changes: dict[str, str]) -> str:
        query = {"kid": key, "seconds": seconds, **{part: json.dumps(fields) for part, fields in changes.items()}}
        url = f"{self.url}/token?{urllib.parse.urlencode(query)}"
        client = {"authorization": f"Basic {base64.b64encode(b'worker:secret').decode()}"}
        status, answer = send(url, b"grant_type=client_credentials", client)
        assert status == 200, answer
        self.tokens.append(answer["access_token"])
        return answer["access_token"]

    def requests(self) -> list[dict[str, str]]:
        """The path and headers of each GET since the start."""
        return [json.loads(line) for line in self.log.read_text().splitlines() if line.startswith("{")]

    def count_fetches(self) -> int:
        return sum(request["path"] == "/jwks" for request in self.requests())


class Lab(SecuredCluster):
    """The nodes have a CA and credentials for `issuer`, only a CA for `other`, and nothing for `untrusted`."""

    def begin(self) -> None:
        make_certificates(self.directory)
        self.write("credentials", CREDENTIALS + "\n")
        self.issuers = [self.enter_context(Issuer(self.directory, port)) for port in free_ports(3)]
        self.issuer, self.other, self.untrusted = self.issuers
        [self.redis_port] = free_ports(1)
        for node in self.set_up():
            node.configure(listen_redis=f"{node.host}:{self.redis_port}")
            node.command += f" --issuer-ca {self.issuer.url}=../../ca.crt,{self.other.url}=../../ca.crt"
            node.command += f" --issuer-token-file {self.issuer.url}=../../credentials"
        self.start()
        self.first = self.nodes["a"]
        self.workload_token = self.directory / "workload.token"
        del self.environment["PALISADE_TOKEN_FILE"]

    def trust(self, issuer: Issuer, *keys: str) -> str:
        """Starts the issuer, and adds an access token for its workload. Returns what `token add` has printed."""
        issuer.start(*keys)
        claims = f"--issuer {issuer.url} --audience palisade --subject worker"
        return self.administer(f"token add worker-{issuer.port} --prefixes deploy/ {claims} 2>&1")

    def administer(self, arguments: str) -> str:
        return self.run(f"palisade {arguments}", PALISADE_TOKEN_FILE=str(self.token_file))

    def read_lock(self) -> dict[str, Any]:
        return json.loads(self.administer("lock-info deploy/prod --json"))

    def read_results(self) -> list[str]:
        return [hold.get("result") for hold in json.loads(self.administer("history deploy/prod --json"))["holds"]]

    def acquire(self, node: Node, token: str) -> tuple[int, Any]:
        headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        headers["palisade-timeout-ms"] = "50000"
        return send(f"{node.url}/v1/acquire", b'{"lock": "deploy/shared", "mode": "shared"}', headers)

    def wait_for_answer(self, token: str, status: int, words: str = "") -> None:
        """Waits until the first node answers an acquire in this way."""

        def is_expected() -> bool:
            found, answer = self.acquire(self.first, token)
            return found == status and words in answer.get("detail", "")

        eventually(f"the answer is {status} {words}", is_expected)

    def wait_for_key_problem(self, words: str) -> None:
        """Makes the first node fetch the keys of `issuer`, until it reports this problem."""
        of_unknown_key = self.issuer.issue(header={"kid": "unknown"})

        def is_reported() -> bool:
            self.acquire(self.first, of_unknown_key)
            return words in self.administer(f"token list --endpoints {self.first.url} 2>&1")

        eventually(f"the node reports: {words}", is_reported)

    def assert_accepted(self, token: str) -> None:
        """A client that knows only one node gets a lock, whichever node that is."""
        for node in self.nodes.values():
            self.run(f"palisade lock deploy/any --wait 50s --endpoints {node.url} -- true", PALISADE_TOKEN=token)

    def restart(self, *nodes: Node) -> None:
        """Kills and starts these nodes, by default all."""
        for node in nodes or self.nodes.values():
            node.kill()
        self.start(*nodes)

    def outlive_token(self, script: str, has_begun: Callable[[], Any]) -> subprocess.Popen[bytes]:
        """Starts the script with a token of a few seconds in its file, and returns when this token has expired.

        If the machine is too slow to begin in that time, the script gets another try with a longer token.
        """
        for seconds in (3, 6, 12, 24, 48):
            token = self.issuer.issue(seconds=seconds)
            self.workload_token.write_text(token)
            process = self.spawn(f"set -e\n{script}", PALISADE_TOKEN_FILE=str(self.workload_token))
            wait_for_expiry(token)
            with contextlib.suppress(OSError):
                if has_begun():
                    return process
            process.terminate()
            process.wait(PATIENCE)
        raise AssertionError(f"`{script}` has never begun")

    def assert_no_secret_is_logged(self) -> None:
        signatures = [token.split(".")[2] for issuer in self.issuers for token in issuer.tokens]
        logs = "\n".join(it.log.read_text() for it in [self, *self.nodes.values()])
        assert not [secret for secret in [CREDENTIALS, *signatures] if secret in logs], "a log contains a secret"
