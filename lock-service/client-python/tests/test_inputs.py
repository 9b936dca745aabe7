"""Settings in the forms in which people type and save them, from the table that all clients share."""

from __future__ import annotations

import base64
import json
import os
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Callable
from unittest import mock

import palisade
from palisade._settings import tls_context

TABLES = Path(__file__).parents[3] / "tests/support/inputs"


class Inputs(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.file = Path(folder.name) / "file"
        self.clusters = Path(folder.name) / "palisade/clusters.json"
        self.clusters.parent.mkdir()
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PALISADE_")}
        self.enterContext(mock.patch.dict(os.environ, {**variables, "XDG_CONFIG_HOME": folder.name}, clear=True))

    def rows(self, table: str, place: str = "file") -> Iterator[tuple[dict[str, Any], bytes]]:
        for row in json.loads((TABLES / table).read_text()):
            if place in row.get("where", [place]):
                yield row, base64.b64decode(row["base64"]) if "base64" in row else row["text"].encode()

    def expect(self, row: dict[str, Any], read: Callable[[], object], nothing: object = None) -> None:
        with self.subTest(row["case"]):
            if "error" not in row:
                self.assertEqual(read(), nothing if row["result"] is None else row["result"])
                return
            with self.assertRaises(ValueError) as refused:
                read()
            self.assertIn(row["error"], str(refused.exception))
            self.assertNotIn(row.get("secret", "\0"), str(refused.exception))

    def test_access_tokens_in_files(self) -> None:
        for row, content in self.rows("access-tokens.json"):
            self.file.write_bytes(content)
            self.expect(row, lambda: _token(palisade.Client("a", token=self.file)))

    def test_access_tokens_in_variables(self) -> None:
        for row, content in self.rows("access-tokens.json", "variable"):
            with mock.patch.dict(os.environ, PALISADE_ENDPOINTS="a", PALISADE_TOKEN=content.decode()):
                self.expect(row, lambda: _token(palisade.Client()))

    def test_endpoints_in_programs(self) -> None:
        for row, content in self.rows("endpoints.json", "program"):
            text = content.decode()
            self.expect(row, lambda: _endpoints(palisade.Client(text)))  # noqa: B023  # called at once

    def test_endpoints_in_variables(self) -> None:
        self.clusters.write_text('{"current": "main", "clusters": {"main": {"endpoints": ["stored"]}}}')
        for row, content in self.rows("endpoints.json", "variable"):
            with mock.patch.dict(os.environ, PALISADE_ENDPOINTS=content.decode()):
                self.expect(row, lambda: _endpoints(palisade.Client()), ["http://stored:7101"])

    def test_names_of_token_files(self) -> None:
        self.file.write_text("sesame")
        for row, content in self.rows("file-names.json", "variable"):
            name = content.decode().replace("FILE", str(self.file))
            row = {**row, "result": row.get("result") and "sesame"} if "error" not in row else row
            with mock.patch.dict(os.environ, PALISADE_ENDPOINTS="a", PALISADE_TOKEN_FILE=name):
                self.expect(row, lambda: _token(palisade.Client()))

    def test_ca_files(self) -> None:
        for row, content in self.rows("ca-files.json"):
            self.file.write_bytes(content)
            self.expect(row, lambda: tls_context(self.file, self.file.read_bytes()).cert_store_stats()["x509"])

    def test_clusters_files(self) -> None:
        for row, content in self.rows("clusters-files.json"):
            self.clusters.write_bytes(content)
            if row.get("result", "") is None:
                row = {"case": row["case"], "error": "no endpoints"}

            def read() -> object:
                client = palisade.Client()
                return {"endpoints": _endpoints(client), "token": _token(client)}

            self.expect(row, read)

    def test_client_refuses_files_without_an_end(self) -> None:
        with self.assertRaisesRegex(ValueError, "longer than 16 MiB"):
            palisade.Client("https://127.0.0.1:1", ca="/dev/zero")
        with self.assertRaisesRegex(ValueError, "longer than 16 MiB"):
            palisade.Client("https://127.0.0.1:1", token=Path("/dev/zero"))


def _token(client: palisade.Client) -> str | None:
    return client._cluster.nodes.credentials.headers()[0].removeprefix("Bearer ").strip() or None


def _endpoints(client: palisade.Client) -> list[str]:
    """Returns the endpoints with explicit ports, as the table writes them."""
    urls = [node.url for node in client._cluster.nodes.all]
    return [url if url.rpartition(":")[2].isdigit() else f"{url}:443" for url in urls]


if __name__ == "__main__":
    unittest.main()
