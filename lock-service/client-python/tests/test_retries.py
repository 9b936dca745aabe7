"""What the client does when nodes fail, against nodes that follow a script."""

from __future__ import annotations

import functools
import hashlib
import itertools
import json
import math
import pickle
import socket
import ssl
import threading
import time
import unittest
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from unittest import mock

import palisade
from cluster import PATIENCE, eventually
from palisade import _call, _nodes, _threads

Request = dict[str, Any]
LEASE = {"ttl_ms": 15000, "renew_after_ms": 5000}
GRANT = {**LEASE, "granted": True}
STILL_WAITING = 409, {"granted": False}
NO_LEADER = {"code": "no_leader", "retryable": True, "outcome": "not_applied", "detail": "no leader"}
OVERLOADED = {
    "code": "overloaded",
    "retryable": True,
    "outcome": "not_applied",
    "detail": "too much",
    "retry_after_ms": 1,
}


POSITIONS = itertools.count(1)


def complete(path: str, body: Request, reply: Request) -> Request:
    """Adds to a reply with a TTL the fields that a node derives from the request, unless the script has set them."""
    if "ttl_ms" in reply and "leases" in body:
        renewals = [complete(path, {"lease": secret}, reply) for secret in body["leases"]]
        results = [{"lease_id": renewal["lease_id"], "renewal": renewal} for renewal in renewals]
        return {"leases": results, "position": renewals[0]["position"]}
    if "ttl_ms" not in reply or "lease" not in body:
        return reply
    holds = [{"lock": lock["name"], "token": 7} for lock in body.get("locks", [{"name": "a"}])]
    fields: dict[str, Request] = {
        "/v1/acquire": {"lease": body["lease"], "request_id": body.get("request_id"), "locks": holds},
        "/v1/start": {"lease": body["lease"], "request_id": body.get("request_id"), "locks": holds, "attempt": 1},
        "/v1/finish": {"token": body.get("token"), "result": body.get("result")},
        "/v1/leases": {"lease": body["lease"]},
        "/v1/renew": {"holds": holds},
        "/v1/update": {"lock": "a"},
        "/v1/cancel": {"result": "cancelled"},
        "/v1/leases/revoke": {"was_live": True},
    }
    lease_id = hashlib.sha256(bytes.fromhex(body["lease"])).hexdigest()[:32]
    common = {"lease_id": lease_id, "remaining_ms": reply["ttl_ms"], "position": f"{next(POSITIONS)}.0"}
    return {**common, **fields[path], **reply}


class Server(ThreadingHTTPServer):
    request_queue_size = 1000
    daemon_threads = True


class Nodes:
    """`answer` gets each request and returns status and body, or None to close the connection without an answer."""

    def __init__(
        self,
        test: unittest.TestCase,
        count: int,
        answer: Callable[[int, str, Request], Any],
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.requests: list[tuple[int, str, Request]] = []
        self.traces: list[tuple[str, str | None]] = []
        self.authorizations: list[str | None] = []
        self.timeouts_ms: list[int] = []
        self.connections = 0
        self._tls = tls
        self.urls = [self._serve(test, node, answer) for node in range(count)]

    def _serve(self, test: unittest.TestCase, node: int, answer: Callable[[int, str, Request], Any]) -> str:
        requests, traces, authorizations, timeouts = self.requests, self.traces, self.authorizations, self.timeouts_ms

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def setup(handler) -> None:  # noqa: N805
                self.connections += 1
                super().setup()

            def do_GET(self) -> None:
                self.do_POST()

            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["content-length"] or 0)) or "{}")
                requests.append((node, self.path, body))
                traces.append((self.path, self.headers["traceparent"]))
                authorizations.append(self.headers["authorization"])
                timeouts.append(int(self.headers["palisade-timeout-ms"]))
                reply = answer(node, self.path, body)
                if reply is None:
                    self.close_connection = True
                    return
                content = reply[1]
                if not isinstance(content, bytes):
                    content = json.dumps(complete(self.path, body, content)).encode()
                self.send_response(reply[0])
                self.send_header("content-length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            def log_message(self, *_: object) -> None:
                pass

        server = Server(("127.0.0.1", 0), Handler)
        server.handle_error = lambda *_: None  # type: ignore[method-assign]  # the client has hung up
        if self._tls:
            server.socket = self._tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        test.addCleanup(server.server_close)
        test.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def bodies(self, path: str) -> list[Request]:
        return [body for _, at, body in self.requests if at == path]


class Retries(unittest.TestCase):
    def test_an_exceeded_quota_is_both_refused_and_unavailable(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (429, {**OVERLOADED, "code": "quota_exceeded", "retry_after_ms": 5000}))
        with self.assertRaises(palisade.Unavailable) as caught:
            palisade.Client(nodes.urls).holders("a")
        copy = pickle.loads(pickle.dumps(caught.exception))
        self.assertIsInstance(copy, palisade.Refused)
        self.assertEqual((copy.code, copy.maybe_applied), ("quota_exceeded", False))

    def test_close_ends_a_watch_that_has_no_connection(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (503, NO_LEADER))
        client = palisade.Client(nodes.urls)
        events = client.watch("a")
        client.close()
        self.assertRaisesRegex(palisade.Unavailable, "the client was closed", next, events)
        self.assertLessEqual(sum(path.startswith("/v1/events") for _, path, _ in nodes.requests), 1)

    def test_a_wait_survives_a_long_outage(self) -> None:
        rounds = 50  # If the time of an attempt doubled in each, it would soon be too long for a socket.

        def answer(_: int, path: str, body: Request) -> Any:
            if len(nodes.requests) == 1:
                return STILL_WAITING
            return None if path == "/v1/acquire" and len(nodes.requests) < rounds else (200, GRANT)

        nodes = Nodes(self, 1, answer)
        no_pauses = mock.patch.multiple(_call, LONGEST_PAUSE=0.0, FIRST_PAUSE=0.0)
        with no_pauses, mock.patch.object(_nodes, "RETRIES_PER_SECOND", 1e6):
            self.assertEqual(palisade.Client(nodes.urls).lock("a").acquire().token, 7)

    def test_call_survives_a_node_that_failed_very_often(self) -> None:
        client = palisade.Client(Nodes(self, 1, lambda *_: None).urls, timeout=0.2)
        client._cluster.nodes.all[0]._failures = 2000
        with self.assertRaises(palisade.Unavailable):
            client.holders("a")

    def test_stop_ends_a_wait_for_nodes_that_refuse_connections(self) -> None:
        def answer(_: int, path: str, body: Request) -> Any:
            if path != "/v1/acquire":
                return 200, LEASE
            return None if len(nodes.requests) > 1 else STILL_WAITING

        def connect_once(*arguments: Any, **options: Any) -> Any:
            if nodes.connections:
                stop.set()
                raise ConnectionRefusedError
            return connect(*arguments, **options)

        nodes, stop, connect = Nodes(self, 1, answer), threading.Event(), socket.create_connection
        with mock.patch("socket.create_connection", connect_once), self.assertRaises(palisade.Stopped):
            palisade.Client(nodes.urls, timeout=1).lock("a", timeout=5, stop=stop).acquire()

    def test_threads_get_their_turns_in_order_however_long_they_wait(self) -> None:
        def wait(number: int) -> None:
            turn = turns.take(lambda: math.inf)
            assert turn is not None
            order.append(number)
            turns.give(turn)

        def are_waiting(count: int) -> bool:
            return len(turns._waiting) == count

        turns, order = _threads.Turns(), list[int]()
        taken = [turn for _ in range(_call.PARALLEL_REQUESTS) if (turn := turns.take(lambda: math.inf))]
        threads = [threading.Thread(target=wait, args=[number], daemon=True) for number in range(10)]
        for count, thread in enumerate(threads, 1):
            thread.start()
            eventually("it waits", functools.partial(are_waiting, count))
            time.sleep(0.07)  # The first threads meanwhile look for lost turns.
        turns.give(taken.pop())
        for thread in threads:
            thread.join(PATIENCE)
        self.assertEqual(order, list(range(10)))

    def test_only_one_thread_replaces_a_lost_turn(self) -> None:
        def switch_threads() -> _threads.Turn:
            with mock.patch.object(_threads, "Turn", new_turn):
                rivals.append(turns.take(lambda: 0))
            return new_turn()

        turns, rivals, new_turn = _threads.Turns(), list[object](), _threads.Turn
        taken = [turns.take(lambda: 0) for _ in range(_call.PARALLEL_REQUESTS)]
        del taken[0]
        with mock.patch.object(_threads, "Turn", switch_threads):
            self.assertIsNone(turns.take(lambda: 0))
        self.assertIsInstance(rivals[0], _threads.Turn)


if __name__ == "__main__":
    unittest.main()
