"""Access tokens that are replaced, and certificates that are not accepted."""

from __future__ import annotations

import ssl
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import palisade
from cluster import free_ports
from palisade import _settings
from test_retries import GRANT, Nodes

UNAUTHENTICATED = {"code": "unauthenticated", "retryable": False, "detail": "the bearer token is not valid"}


class Tokens(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.file = Path(folder.name) / "token"

    def test_an_empty_token_or_path_means_none(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (200, GRANT))
        for empty in ("", Path("")):
            palisade.Client(nodes.urls, token=empty).lock("a", timeout=0).acquire()
        self.assertEqual(set(nodes.authorizations), {None})

    def test_a_token_is_replaced_in_any_order_while_a_client_waits(self) -> None:
        valid = [{"old"}, {"old"}]
        changes: Iterator[Callable[[], object]] = iter(
            [
                lambda: self.file.write_text("new"),  # before any node knows it
                lambda: valid[0].add("new"),
                lambda: valid[1].add("new"),
                lambda: valid[0].discard("old"),
                lambda: valid[1].discard("old"),
                lambda: self.file.write_text("newest"),
                lambda: valid.__setitem__(slice(None), [set(), set()]),  # nobody is let in for a while
            ]
        )

        def answer(node: int, path: str, body: dict[str, Any]) -> Any:
            if (nodes.authorizations[-1] or "").partition(" ")[2] not in valid[node]:
                if not valid[node] and len(nodes.requests) > refused_until:
                    valid[node].add("newest")
                return 401, UNAUTHENTICATED
            if path != "/v1/acquire":
                return 200, GRANT
            change = next(changes, None)
            if change is None:
                return 200, GRANT
            change()
            return 200, {"granted": False}

        refused_until = 40
        self.file.write_text("old")
        nodes = Nodes(self, 2, answer)
        with palisade.Client(nodes.urls, token=self.file).lock("a") as lock:
            self.assertEqual(lock.token, 7)
        waits = nodes.bodies("/v1/acquire")
        self.assertEqual(len({body["request_id"] for body in waits}), 1, "it has kept its place")


class Certificates(unittest.TestCase):
    folder: Path

    @classmethod
    def setUpClass(cls) -> None:
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.folder = Path(folder.name)

        def openssl(*command: str) -> None:
            subprocess.run(["openssl", *command], cwd=folder.name, check=True, capture_output=True)

        for name, host in (("good", "localhost"), ("other", "elsewhere")):
            key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", f"{name}.key"]
            names = ["-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:{host}"]
            openssl("req", "-x509", *key, *names, "-out", f"{name}.crt")
        openssl("x509", "-in", "good.crt", "-signkey", "good.key", "-days", "-1", "-out", "old.crt")

    def serve(self, name: str, key: str = "") -> int:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.folder / f"{name}.crt", self.folder / f"{key or name}.key")
        [url] = Nodes(self, 1, lambda *_: (200, GRANT), tls).urls
        return int(url.rpartition(":")[2])

    def test_a_certificate_that_is_not_accepted_is_reported_at_once_with_the_cause(self) -> None:
        good, other = str(self.folder / "good.crt"), str(self.folder / "other.crt")
        for served, key, ca, cause in (
            ("good", "good", None, "name the CA that issued the node's certificate with ca="),
            ("good", "good", other, "was not issued by a CA in .*other.crt"),
            ("other", "other", other, "use a name that the certificate has"),
            ("old", "good", str(self.folder / "old.crt"), "expired; renew"),
        ):
            url = f"https://localhost:{self.serve(served, key)}"
            begin = time.monotonic()
            with self.subTest(cause), self.assertRaisesRegex(palisade.Unavailable, cause) as refused:
                palisade.Client(url, ca=ca, timeout=3600).lock("a").acquire()
            self.assertLess(time.monotonic() - begin, 60)
            self.assertEqual("ca=" in str(refused.exception), served == "good")
        with palisade.Client(f"https://localhost:{self.serve('good')}", ca=good).lock("a"):
            pass

    def test_connection_is_not_reused_after_its_ca_is_removed(self) -> None:
        ca = self.folder / "replaced.crt"
        ca.write_bytes((self.folder / "good.crt").read_bytes())
        client = palisade.Client(f"https://localhost:{self.serve('good')}", ca=ca, timeout=3600)
        client.lock("a").acquire().release()
        ca.write_bytes((self.folder / "other.crt").read_bytes())
        client._cluster.nodes.route.tls.reload()  # As after another node's certificate was not accepted.
        self.assertRaisesRegex(palisade.Unavailable, "not issued by a CA", client.lock("a").acquire)

    def test_https_without_a_port_means_443_or_else_the_port_of_a_node(self) -> None:
        ports = (free_ports(1)[0], self.serve("good"))
        with mock.patch.object(_settings, "HTTPS_PORTS", ports):
            client = palisade.Client("https://localhost", ca=self.folder / "good.crt")
        with client.lock("a") as lock:
            self.assertEqual(lock.token, 7)


if __name__ == "__main__":
    unittest.main()
