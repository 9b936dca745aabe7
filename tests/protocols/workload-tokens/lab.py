"""Three nodes, their issuers, and a workload that uses the command line."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import subprocess
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from cluster import ANY_CERTIFICATE, PATIENCE, Cluster, eventually, free_ports, serving
from proxies.servers import make_certificates

NODES = range(3)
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


class Lab(contextlib.ExitStack):
    """The nodes have a CA and credentials for `issuer`, only a CA for `other`, and nothing for `untrusted`."""

    def start(self) -> None:
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        make_certificates(self.folder)
        (self.folder / "credentials").write_text(CREDENTIALS + "\n")
        self.issuers = [self.enter_context(Issuer(self.folder, port)) for port in free_ports(3)]
        self.issuer, self.other, self.untrusted = self.issuers
        ca = self.folder / "ca.crt"
        options = ["--issuer-ca", f"{self.issuer.url}={ca},{self.other.url}={ca}"]
        options += ["--issuer-token-file", f"{self.issuer.url}={self.folder}/credentials"]
        self.cluster = self.enter_context(contextlib.closing(Cluster(options=options)))
        self.token_file = self.folder / "workload.token"
        self.output = self.folder / "commands.log"
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("PALISADE_")}
        self.environment |= {"PALISADE_ENDPOINTS": ",".join(self.cluster.urls), "XDG_CONFIG_HOME": str(self.folder)}
        self.run("palisade token add admin --role admin --yes --out admin.token")

    def trust(self, issuer: Issuer, *keys: str) -> str:
        """Starts the issuer, and adds an access token for its workload. Returns what `token add` has printed."""
        issuer.start(*keys)
        claims = f"--issuer {issuer.url} --audience palisade --subject worker"
        return self.administer(f"token add worker-{issuer.port} --prefixes deploy/ {claims} 2>&1")

    def run(self, script: str, status: int = 0, **variables: str) -> str:
        done = subprocess.run(
            ["bash", "-eo", "pipefail", "-c", script], cwd=self.folder, env=self.environment | variables,
            stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE,
        )  # fmt: skip
        with self.output.open("a") as output:
            output.write(done.stderr)
        assert done.returncode == status, f"`{script}` has exited with {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def administer(self, arguments: str) -> str:
        return self.run(f"palisade {arguments}", PALISADE_TOKEN_FILE="admin.token")

    def read_lock(self) -> dict[str, Any]:
        return json.loads(self.administer("lock-info deploy/prod --json"))

    def read_results(self) -> list[str]:
        return [hold.get("result") for hold in json.loads(self.administer("history deploy/prod --json"))["holds"]]

    def post(self, node: int, token: str, route: str, **body: Any) -> tuple[int, Any]:
        headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        headers["palisade-timeout-ms"] = "50000"
        return send(f"{self.cluster.urls[node]}/v1/{route}", json.dumps(body).encode(), headers)

    def acquire(self, node: int, token: str) -> tuple[int, Any]:
        return self.post(node, token, "acquire", lock="deploy/shared", mode="shared")

    def wait_for_answer(self, token: str, status: int, words: str = "") -> None:
        """Waits until the first node answers an acquire in this way."""

        def is_expected() -> bool:
            found, answer = self.acquire(0, token)
            return found == status and words in answer.get("detail", "")

        eventually(f"the answer is {status} {words}", is_expected)

    def wait_for_key_problem(self, words: str) -> None:
        """Makes the first node fetch the keys of `issuer`, until it reports this problem."""
        of_unknown_key = self.issuer.issue(header={"kid": "unknown"})

        def is_reported() -> bool:
            self.acquire(0, of_unknown_key)
            return words in self.administer(f"token list --endpoints {self.cluster.urls[0]} 2>&1")

        eventually(f"the node reports: {words}", is_reported)

    def assert_accepted(self, token: str) -> None:
        """A client that knows only one node gets a lock, whichever node that is."""
        for url in self.cluster.urls:
            self.run(f"palisade lock deploy/any --wait 50s --endpoints {url} -- true", PALISADE_TOKEN=token)

    def restart_all_nodes(self) -> None:
        for node in NODES:
            self.cluster.kill(node)
        with ThreadPoolExecutor(len(NODES)) as threads:
            list(threads.map(self.cluster.restart, NODES))

    def outlive_token(self, script: str, has_begun: Callable[[], Any]) -> subprocess.Popen[bytes]:
        """Starts the script with a token of a few seconds in its file, and returns when this token has expired.

        If the machine is too slow to begin in that time, the script gets another try with a longer token.
        """
        for seconds in (3, 6, 12, 24, 48):
            token = self.issuer.issue(seconds=seconds)
            self.token_file.write_text(token)
            with self.output.open("a") as output:
                process = subprocess.Popen(
                    ["bash", "-ec", script], cwd=self.folder, stdin=subprocess.PIPE, stdout=output, stderr=output,
                    env=self.environment | {"PALISADE_TOKEN_FILE": str(self.token_file)},
                )  # fmt: skip
            self.callback(process.communicate)
            self.callback(process.kill)
            wait_for_expiry(token)
            with contextlib.suppress(OSError):
                if has_begun():
                    return process
            process.terminate()
            process.wait(PATIENCE)
        raise AssertionError(f"`{script}` has never begun")

    def read_logs(self) -> str:
        """What the nodes and the commands have logged."""
        return "\n".join(file.read_text() for file in [*map(self.cluster.log, NODES), self.output])

    def assert_no_secret_is_logged(self) -> None:
        signatures = [token.split(".")[2] for issuer in self.issuers for token in issuer.tokens]
        logs = self.read_logs()
        assert not [secret for secret in [CREDENTIALS, *signatures] if secret in logs], "a log contains a secret"
