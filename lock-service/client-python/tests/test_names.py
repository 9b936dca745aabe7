"""Tests with a fake resolver that fails or hangs. The scripted nodes listen at 127.0.0.1."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
import unittest
from typing import Any
from unittest import mock

import palisade
from cluster import PATIENCE, eventually
from test_retries import GRANT, Nodes

GETADDRINFO = socket.getaddrinfo


class Names(unittest.TestCase):
    def setUp(self) -> None:
        self.address: str | None = "127.0.0.1"
        self.answers = threading.Event()
        self.answers.set()
        self.addCleanup(self.answers.set)
        self.lookups: list[str] = []
        self.resolved: list[str] = []
        self.dead: set[int] = set()
        self.nodes = Nodes(self, 2, lambda node, *_: None if node in self.dead else (200, GRANT))
        self.urls = [url.replace("127.0.0.1", f"node{number}.test") for number, url in enumerate(self.nodes.urls)]
        patch = mock.patch("socket.getaddrinfo", self.getaddrinfo)
        patch.start()
        self.addCleanup(patch.stop)

    def getaddrinfo(self, host: str, port: int, *_: object, **options: Any) -> Any:
        if not options.get("flags") and host.endswith(".test"):
            self.lookups.append(host)
            self.answers.wait(60)
            address = self.address
            if address is None:
                raise socket.gaierror(socket.EAI_NONAME, "no such name")
            self.resolved.append(host)
            host = address
        return GETADDRINFO(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)

    def connect_to_first_node(self) -> None:
        self.client = palisade.Client(self.urls, timeout=PATIENCE)
        self.async_client = palisade.AsyncClient(self.urls, timeout=PATIENCE)
        self.client._cluster.nodes._preferred = self.async_client._cluster.nodes._preferred = 0
        self.take_locks()
        eventually("both clients have resolved both names", lambda: len(self.resolved) >= 4)

    def take_locks(self) -> None:
        """Acquires a lock with each client. Each event loop opens its own connections."""

        async def take() -> None:
            async with self.async_client.lock("b"):
                pass

        self.client.lock("a").acquire().release()
        asyncio.run(take())

    def take_locks_for(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self.take_locks()

    def test_another_node_is_reached_while_names_fail(self) -> None:
        began = time.monotonic()
        self.connect_to_first_node()
        self.address = None
        self.dead.add(0)
        self.take_locks_for(2.5)
        self.assertLessEqual(self.lookups.count("node1.test"), 2 * (time.monotonic() - began + 1))

    def test_a_resolver_that_hangs_gets_one_lookup_per_name(self) -> None:
        self.connect_to_first_node()
        self.answers.clear()
        self.lookups.clear()
        self.dead.add(0)
        self.take_locks_for(3.5)
        self.assertIn(self.lookups.count("node1.test"), (1, 2))  # At most one for each client.

    def test_an_unknown_name_is_reported(self) -> None:
        self.address = None
        with self.assertRaisesRegex(palisade.Unavailable, "no such name"):
            palisade.Client(self.urls, timeout=2).holders("a")

    def test_a_call_does_not_wait_for_a_resolver_that_hangs_on_the_name_of_the_proxy(self) -> None:
        self.answers.clear()
        with self.assertRaisesRegex(palisade.Unavailable, "through the proxy .no address within"):
            palisade.Client(self.nodes.urls[1], proxy=self.urls[0], timeout=2).holders("a")
        self.assertEqual(self.resolved, [])

    def test_each_address_of_the_proxy_is_tried(self) -> None:
        def getaddrinfo(host: str, port: int, *_: object, **options: Any) -> Any:
            hosts = ["127.0.0.2", host] if host == "node0.test" else [host]
            return [found for each in hosts for found in self.getaddrinfo(each, port, **options)]

        proxy = Nodes(self, 1, lambda *_: (200, {"lock": "a", "holders": [], "position": "1.0"}))
        url = proxy.urls[0].replace("127.0.0.1", "node0.test")
        with mock.patch("socket.getaddrinfo", getaddrinfo):
            self.assertEqual(palisade.Client(self.urls[1], proxy=url, timeout=PATIENCE).holders("a"), [])
        self.assertEqual(set(self.lookups), {"node0.test"})

    def test_a_changed_address_is_used(self) -> None:
        self.address = "127.0.0.2"
        client = palisade.Client(self.urls, timeout=PATIENCE)

        def move() -> None:
            eventually("both names have the first address", lambda: len(self.resolved) >= 2)
            self.address = "127.0.0.1"

        mover = threading.Thread(target=move)
        mover.start()
        client.lock("a").acquire().release()
        mover.join()
        self.assertGreater(len(self.lookups), 2)
