"""One node's process, files and HTTP API."""

import json
import signal
import subprocess
import urllib.error
import urllib.request
from http.client import HTTPResponse
from pathlib import Path
from typing import Any, cast

from cluster import ANY_CERTIFICATE, PATIENCE

from .network import on
from .shell import Shell, retry

Json = dict[str, Any]


class Rejected(AssertionError):
    """A node has responded with an error."""


class Node:
    """Runs in `directory`, which has its palisaded.toml, on the machine with the address `host`."""

    process: subprocess.Popen[bytes]

    def __init__(self, shell: Shell, name: str, host: str, directory: Path, port: int = 7101) -> None:
        self.name, self.host, self.directory = name, host, directory
        self.url = f"https://{host}:{port}"
        self.config, self.log = directory / "palisaded.toml", shell.directory / f"{name}.log"
        # Changes take effect at the next start.
        self.command = "palisaded serve --config palisaded.toml"
        self.variables: dict[str, str] = {}
        self._shell = shell

    def configure(self, **settings: object) -> None:
        """Changes palisaded.toml. None removes a setting."""
        lines = [it for it in self.config.read_text().splitlines() if it.partition(" = ")[0] not in settings]
        lines += [f"{name} = {json.dumps(value)}" for name, value in settings.items() if value is not None]
        self.config.write_text("\n".join(lines) + "\n")

    def there(self, command: str) -> str:
        """Returns a script that runs the command on this node's machine, in its directory."""
        return f"cd '{self.directory}' && exec {on(self.host)} {command}"

    def start(self) -> None:
        self.process = self._shell.spawn(f"{self.there(self.command)} >>'{self.log}' 2>&1", **self.variables)

    def stop(self, limit: float = PATIENCE) -> int:
        """Returns the exit status."""
        self.process.terminate()
        return self.process.wait(limit)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(PATIENCE)

    def reload(self) -> None:
        self.process.send_signal(signal.SIGHUP)

    def is_running(self) -> bool:
        return self.process.poll() is None

    def is_ready(self) -> bool:
        try:
            self.request("/readyz", token="").close()
        except (Rejected, OSError):
            return False
        return True

    def is_leader(self) -> bool:
        with self.request("/healthz", token="") as response:
            return response.headers["palisade-leader"] == "self"

    def wait_until_ready(self) -> None:
        def check() -> None:
            if not self.is_running():
                raise RuntimeError(f"{self.name} has exited: {self.log.read_text()[-2000:]}")
            self.request("/readyz", token="").close()

        retry(check)

    def wait_for_log(self, words: str, limit: float = PATIENCE) -> None:
        def check() -> None:
            assert words in self.log.read_text(), f"{self.name} has not logged: {words}"

        retry(check, limit)

    def request(self, path: str, body: Json | None = None, token: str | None = None, **headers: str) -> HTTPResponse:
        """Sends one request, by default with the shell's access token. Underscores in `headers` stand for hyphens."""
        if token is None:
            token = Path(self._shell.environment["PALISADE_TOKEN_FILE"]).read_text().strip()
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        headers |= {"content-type": "application/json"} | ({"authorization": f"Bearer {token}"} if token else {})
        request = urllib.request.Request(self.url + path, None if body is None else json.dumps(body).encode(), headers)
        try:
            return cast(HTTPResponse, urllib.request.urlopen(request, timeout=PATIENCE, context=ANY_CERTIFICATE))
        except urllib.error.HTTPError as error:
            raise Rejected(f"{self.name} {path}: {error.code} {error.read().decode()}") from error

    def get(self, path: str, token: str | None = None) -> str:
        with self.request(path, token=token) as response:
            return response.read().decode()

    def post(self, path: str, **body: object) -> Json:
        with self.request(path, body) as response:
            return dict(json.load(response))
