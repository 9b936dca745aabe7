"""What proxies and gateways do, and the options for them. Each test runs for threads and for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import logging
import os
import queue
import socket
import socketserver
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import PIPE
from unittest import mock

import httpx

import palisade
from cluster import PATIENCE, eventually
from palisade import _call, _delivery, _exchange, _loop_connections, _pool
from test_retries import GRANT, LEASE, STILL_WAITING, Nodes, complete

VIEW = json.dumps({"lock": "a", "holders": [], "position": "1.0"}).encode()
LONG = {"ttl_ms": 600_000, "renew_after_ms": 200_000}
OK = b"HTTP/1.1 200 OK\r\n"
PROGRAMS = Path(__file__).with_name("programs")
RESET_AT_CLOSE = [(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))]


def response(body, head=OK):
    return head + b"content-length: %d\r\n\r\n" % len(body) + body


class RawServer:
    """`answer` gets the head and the body of each request, and the connection. It returns the bytes to send."""

    def __init__(self, test, answer):
        self.heads, self.opened, self.closed = [], [], []
        server = self

        class Handler(socketserver.StreamRequestHandler):
            def handle(self):
                server.opened.append(self)
                with contextlib.suppress(OSError):
                    while head := b"".join(iter(lambda: self.rfile.readline().lstrip(b"\r\n"), b"")).decode():
                        server.heads.append(head)
                        length = head.lower().partition("content-length:")[2].split()
                        body = json.loads(self.rfile.read(int(length[0]) if length else 0) or "{}")
                        self.wfile.write(answer(head, body, self.connection))
                server.closed.append(self)

        listener = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, args=(0.05,), daemon=True).start()
        test.addCleanup(listener.server_close)
        test.addCleanup(listener.shutdown)
        self.url = f"http://127.0.0.1:{listener.server_address[1]}"


class WatchedNode:
    """Gives the test the connection of each request. It is also its own proxy."""

    def __init__(self, test, is_https):
        self._test, self._requests = test, queue.Queue()
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(folder / "node.crt", folder / "node.key")
        listener = socketserver.ThreadingTCPServer(("127.0.0.1", 0), lambda accepted, *_: self._read(accepted))
        listener.daemon_threads, listener.shutdown_request = True, lambda _: None
        threading.Thread(target=listener.serve_forever, args=(0.05,), daemon=True).start()
        test.addCleanup(listener.server_close)
        test.addCleanup(listener.shutdown)
        self.port = listener.server_address[1]
        self.url = f"https://localhost:{self.port}" if is_https else f"http://127.0.0.1:{self.port}"

    def _read(self, connection):
        with contextlib.suppress(OSError):
            if connection.recv(1, socket.MSG_PEEK) == b"C":
                connection.recv(65536)
                connection.sendall(OK + b"\r\n")
            if self.url.startswith("https"):
                connection = self._tls.wrap_socket(connection, server_side=True)
            self._test.addCleanup(connection.close)
            if connection.recv(65536):
                self._requests.put(connection)

    def receive(self, seconds=PATIENCE):
        try:
            return self._requests.get(timeout=seconds)
        except queue.Empty:
            raise TimeoutError from None


def is_reset(connection):
    """After an ordinary close, this side of the connection would stay open."""
    try:
        connection.getpeername()
    except OSError:
        return True
    return False


def run_program(name, *arguments):
    command = [sys.executable, "-W", "ignore", PROGRAMS / name, *arguments]
    return subprocess.check_output(command, stderr=subprocess.STDOUT, text=True, timeout=3 * PATIENCE)


def setUpModule():
    global folder
    temporary = tempfile.TemporaryDirectory()
    unittest.addModuleCleanup(temporary.cleanup)
    folder = Path(temporary.name)
    for name in ("node", "client"):
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", f"{name}.key"]
        names = ["-subj", f"/CN={name}", "-addext", "subjectAltName=DNS:localhost", "-out", f"{name}.crt"]
        subprocess.run(["openssl", "req", "-x509", *key, *names], cwd=folder, check=True, capture_output=True)


class Both:
    def client(self, urls, **options):
        return self.client_type(urls, **{"timeout": PATIENCE, **options})

    def holders(self, urls, times=1, **options):
        client = self.client(urls, **options)
        return self.call(*[lambda: client.holders("a")] * times)

    def serve_https(self):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(folder / "node.crt", folder / "node.key")
        return Nodes(self, 1, lambda *_: (200, VIEW), tls).urls[0].replace("http://127.0.0.1", "https://localhost")

    def test_attempt_ends_in_time_while_the_head_drips(self):
        def answer(head, _body, connection):
            while len(server.heads) == 2 and head is server.heads[1]:
                connection.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
                time.sleep(0.05)
            return response(VIEW)

        server = RawServer(self, answer)
        self.holders(server.url, times=2)
        self.assertGreater(len(server.heads), 2)

    def test_attempt_ends_in_time_while_the_body_drips(self):
        def answer(head, _body, connection):
            if head is server.heads[0]:
                connection.sendall(OK + b"content-length: 1000000\r\n\r\n")
            while head is server.heads[0]:
                connection.sendall(b" ")
                time.sleep(0.05)
            return response(VIEW)

        server, began = RawServer(self, answer), time.monotonic()
        with mock.patch.object(_delivery, "LONGEST_BODY", PATIENCE):
            self.holders(server.url)
        self.assertLess(time.monotonic() - began, PATIENCE)

    def test_search_for_the_leader_delays_no_close_and_leaves_no_connection(self):
        def answer_late(*_):
            is_closed.wait(PATIENCE)
            return response(b"ok")

        is_closed = threading.Event()
        follower = RawServer(self, lambda *_: response(VIEW, OK + b"palisade-leader: 07\r\n"))
        other = RawServer(self, answer_late)
        client = self.client([follower.url, other.url])
        client._cluster.nodes._preferred = 0
        with mock.patch.object(_call, "ATTEMPT", PATIENCE), mock.patch("palisade._threads.ATTEMPT", 3 * PATIENCE):
            self.call(*[lambda: client.holders("a")] * 3, lambda: eventually("it looks", lambda: other.heads))
            self.call(client.close)
        self.assertEqual(other.closed, [])
        is_closed.set()
        eventually("its connection is closed", lambda: other.closed)

    def test_abandoned_request_is_reset_before_the_next_attempt(self):
        foreign = response(VIEW.replace(b'"a"', b'"b"'))
        own = {"transport": self.resetting_transport()}
        for is_https, first, options in (
            (True, b"", {}),
            (True, foreign, {}),
            (False, foreign, {}),
            (True, b"", {"proxy": True}),
            (False, b"", {"proxy": True}),
            (False, b"", own),
        ):
            with self.subTest(is_https=is_https, first=first, options=options):
                node = WatchedNode(self, is_https)
                if "proxy" in options:
                    options = {"proxy": f"http://127.0.0.1:{node.port}"}
                if is_https:
                    options = {**options, "ca": folder / "node.crt"}
                with ThreadPoolExecutor() as pool:
                    call = pool.submit(self.holders, node.url, **options)
                    abandoned = node.receive()
                    abandoned.sendall(first)
                    repeat = node.receive()
                    was_reset = is_reset(abandoned)
                    while not call.done():  # On a busy machine, further attempts time out.
                        with contextlib.suppress(OSError):
                            repeat.sendall(response(VIEW))
                        with contextlib.suppress(OSError):
                            repeat = node.receive(0.1)
                self.assertEqual(call.result(), [])
                # The program's own transport closes its connection in another thread or task.
                self.assertTrue(was_reset or options is own)
                eventually("it is reset", functools.partial(is_reset, abandoned))

    def test_forked_child_neither_keeps_nor_disturbs_a_connection_of_its_parent(self):
        for is_https, moment in ((False, "waiting"), (True, "waiting"), (False, "connecting")):
            node = WatchedNode(self, is_https)
            arguments = [self.client_type.__name__, node.url, folder / "node.crt", moment]
            command = [sys.executable, "-W", "ignore", PROGRAMS / "fork_with_requests.py", *arguments]
            with self.subTest(arguments), subprocess.Popen(command, stdin=PIPE, stdout=PIPE, bufsize=0) as parent:
                try:
                    connection = node.receive()
                    if moment == "waiting":
                        parent.stdin.write(b"\n")
                    self.assertEqual(parent.stdout.readline(), b"forked\n")
                    connection.sendall(response(VIEW))
                    self.assertEqual(parent.stdout.readline(), b"[]\n")
                finally:
                    parent.kill()
                eventually("it is reset", functools.partial(is_reset, connection))

    async def expect(self, error, call):
        with self.assertRaises(error):
            result = call()  # The blocking client raises here.
            await result

    def count_connections_of_waits(self, longest_idle):
        def answer(head, body, connection):
            if "wait_ms" in body and body["lease"] not in queued:
                queued.add(body["lease"])
                return response(b'{"granted": false}')
            if "wait_ms" in body:
                used.add(connection)
            return response(json.dumps(complete(head.split()[1], body, {**GRANT, **LONG})).encode())

        used, queued, client = set(), set(), self.client(RawServer(self, answer).url)
        locks = [client.lock("a", ttl=600) for _ in range(3)]
        with mock.patch.object(_pool, "LONGEST_IDLE_BEFORE_WAIT", longest_idle):
            with mock.patch.object(_call, "ATTEMPT", PATIENCE):
                self.call(*(step for lock in locks for step in (lock.acquire, lock.release)))
        return len(used)

    def test_wait_uses_a_connection_again_unless_it_was_idle_for_long(self):
        self.assertEqual(self.count_connections_of_waits(longest_idle=PATIENCE), 1)
        self.assertEqual(self.count_connections_of_waits(longest_idle=1e-9), 3)

    def test_client_ignores_the_proxy_of_the_environment(self):
        proxy, node = (RawServer(self, lambda *_: response(VIEW)) for _ in range(2))
        with mock.patch.dict(os.environ, HTTP_PROXY=proxy.url, http_proxy=proxy.url, NO_PROXY="", no_proxy=""):
            self.holders(node.url)
        self.assertEqual(proxy.heads, [])

    def test_gateway_error_has_an_unknown_outcome(self):
        nodes = Nodes(self, 1, lambda _, path, __: (502, b"<html>") if path == "/v1/acquire" else (200, LEASE))
        with self.assertRaisesRegex(palisade.Unavailable, "may have been applied") as failed:
            self.call(self.client(nodes.urls, timeout=2).lock("a").acquire)
        self.assertTrue(failed.exception.maybe_applied)

    def test_refused_connection_has_a_known_outcome_with_little_time_left(self):
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            client = self.client(f"127.0.0.1:{unused.getsockname()[1]}", timeout=0.001)
            for _ in range(20):
                with self.assertRaises(palisade.Unavailable) as failed:
                    self.call(client.lock("a").acquire)
                self.assertFalse(failed.exception.maybe_applied)

    def test_certificate_of_the_node_is_checked(self):
        url = self.serve_https()
        for host, ca, advice in (("localhost", "client", "right CA"), ("127.0.0.1", "node", "use an address")):
            with self.assertRaisesRegex(palisade.Unavailable, advice):
                self.holders(url.replace("localhost", host), ca=folder / f"{ca}.crt")

    def test_own_transport_sends_renewals_and_stays_open(self):
        nodes, sent = Nodes(self, 1, lambda *_: (200, {**GRANT, "renew_after_ms": 200})), []
        transport = self.recording_transport(sent)
        client = self.client(nodes.urls, transport=transport)
        lock = client.lock("a")

        def wait_for_a_renewal():
            return asyncio.to_thread(eventually, "it is renewed", lambda: nodes.bodies("/v1/renew"))

        self.call(lock.acquire, wait_for_a_renewal, lock.release, client.close)
        self.assertEqual(set(sent), {"/v1/acquire", "/v1/renew", "/v1/leases/revoke"})

    def test_own_transport_drops_a_response_with_another_nonce_and_its_connection(self):
        def answer(head, body, connection):
            nonce = head.partition("palisade-nonce:")[2].split()[0] if connections else "other"
            connections.append(connection)
            text = json.dumps(complete(head.split()[1], body, {**GRANT, **LONG})).encode()
            return response(text, OK + f"palisade-nonce: {nonce}\r\n".encode())

        connections = []
        lock = self.client(RawServer(self, answer).url, transport=self.recording_transport([])).lock("a", ttl=600)
        self.call(lock.acquire, lock.release)
        self.assertNotIn(connections[0], connections[1:])

    def test_own_transport_waits_and_watches(self):
        def answer(head, body, connection):
            if "/v1/events" in head:
                return OK + b'content-type: text/event-stream\r\n\r\nid: 1.0\ndata: {"type": "granted"}\n\n'
            if body.get("wait_ms"):
                stop.set()
                ends.append(connection.recv(1))
                return b""
            return response(json.dumps(complete(head.split()[1], body, LONG)).encode())

        stop, ends = threading.Event(), []
        client = self.client(RawServer(self, answer).url, transport=self.recording_transport([]))
        lock, events = client.lock("a", ttl=600, stop=stop), client.watch("a")
        event = self.call(
            lambda: self.expect(palisade.Stopped, lock.acquire),
            lambda: asyncio.to_thread(eventually, "the wait's connection is closed", lambda: ends == [b""]),
            getattr(events, "__anext__", None) or events.__next__,
        )
        self.assertEqual(event, {"type": "granted"})

    def call(self, *steps):
        """Calls the functions one after the other, in one loop. Returns the last result."""

        async def main():
            for step in steps:
                result = step()
                result = await result if asyncio.iscoroutine(result) else result
            return result

        return asyncio.run(main())


class Threads(Both, unittest.TestCase):
    client_type = palisade.Client

    def resetting_transport(self):
        return httpx.HTTPTransport(socket_options=RESET_AT_CLOSE)

    def recording_transport(self, sent):
        class Recording(httpx.HTTPTransport):
            def handle_request(self, request):
                sent.append(request.url.path)
                return super().handle_request(request)

            def close(self):
                sent.append("closed")

        return Recording()

    def test_request_runs_in_the_thread_of_its_caller(self):
        def note_thread(exchange, data):
            threads.add(threading.get_ident())
            feed(exchange, data)

        threads, feed = set(), _exchange.Exchange.feed
        with mock.patch.object(_exchange.Exchange, "feed", note_thread):
            self.holders(RawServer(self, lambda *_: response(VIEW)).url)
        self.assertEqual(threads, {threading.get_ident()})

    def test_httpcore_logs_only_the_requests_of_the_program(self):
        url = RawServer(self, lambda *_: response(VIEW)).url
        with self.assertLogs("httpcore", logging.DEBUG) as logs, httpx.Client(trust_env=False, timeout=None) as own:
            self.holders(url, transport=httpx.HTTPTransport())
            own.get(url)
        self.assertEqual({record.thread for record in logs.records}, {threading.get_ident()})

    def test_client_does_not_import_httpx(self):
        url = RawServer(self, lambda *_: response(VIEW)).url
        program = f"import palisade, sys; palisade.Client({url!r}, timeout=60).holders('a'); print(*sys.modules)"
        modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
        self.assertEqual({"palisade", "httpx"} & set(modules), {"palisade"})

    def test_https_works_if_gevent_patches_after_the_client_was_created(self):
        self.assertEqual(run_program("gevent_after_fork.py", self.serve_https(), folder), "[]\n")

    def test_connection_that_the_node_has_closed_costs_no_attempt(self):
        server = RawServer(self, lambda *_: response(VIEW))
        client = self.client(server.url)
        with mock.patch.object(_call, "ATTEMPT", PATIENCE):
            client.holders("a")
            server.opened[0].connection.shutdown(socket.SHUT_RDWR)
            client.holders("a")
        self.assertEqual((len(server.opened), client._cluster.nodes.all[0].generation), (2, 0))

    def test_hanging_renewal_delays_only_one_fork_and_no_other_renewal(self):
        self.assertEqual(run_program("fork_while_hanging.py"), "renewed during the first fork\nno wait in the second\n")

    def test_wait_is_repeated_at_once_if_a_load_balancer_cuts_it(self):
        def answer(_, path, body):
            if len(nodes.requests) == 1:
                return STILL_WAITING
            if not cut:
                time.sleep(1.1)
                cut.append(True)
                return 502, b"<html>"
            return 200, GRANT

        cut, nodes = [], Nodes(self, 1, answer)
        client = self.client(nodes.urls)
        with mock.patch.object(client._cluster.nodes, "take_retry", return_value=True) as take_retry:
            with mock.patch.object(_call.Call, "_allowed", return_value=PATIENCE), client.lock("a", ttl=600):
                self.assertEqual((cut, take_retry.call_count), ([True], 0))


class Tasks(Both, unittest.TestCase):
    client_type = palisade.AsyncClient

    def resetting_transport(self):
        return httpx.AsyncHTTPTransport(socket_options=RESET_AT_CLOSE)

    def recording_transport(self, sent):
        class Recording(httpx.AsyncHTTPTransport):
            async def handle_async_request(self, request):
                sent.append(request.url.path)
                return await super().handle_async_request(request)

            async def aclose(self):
                sent.append("closed")

        return Recording()

    def test_plain_text_after_the_response_of_a_proxy_is_not_the_response_of_the_node(self):
        def receive_more(connection, data):
            """A loop may read several times before it wakes the task."""
            receive(connection, data)
            receive(connection, response(VIEW))

        node, receive = WatchedNode(self, is_https=True), _loop_connections._Connection.data_received
        with (
            mock.patch.object(_loop_connections._Connection, "data_received", receive_more),
            self.assertRaises(palisade.Unavailable) as failed,
        ):
            self.holders(node.url, proxy=f"http://127.0.0.1:{node.port}", ca=folder / "node.crt", timeout=2)
        self.assertIn("before the TLS handshake", str(failed.exception))

    def test_own_transport_renews_after_another_loop_has_ended(self):
        def answer(_, path, __):
            return 200, VIEW if path.startswith("/v1/locks") else {**GRANT, "ttl_ms": 30_000, "renew_after_ms": 200}

        async def use_other_loop():
            await client.holders("a")
            has_begun.set()
            await asyncio.to_thread(is_held.wait, PATIENCE)
            await client.holders("a")

        async def main():
            other = asyncio.create_task(asyncio.to_thread(asyncio.run, use_other_loop()))
            await asyncio.to_thread(has_begun.wait, PATIENCE)
            async with client.lock("a", ttl=600):
                is_held.set()
                await other
                before = len(nodes.bodies("/v1/renew"))
                await asyncio.to_thread(eventually, "it is renewed", lambda: nodes.bodies("/v1/renew")[before + 1 :])

        nodes, has_begun, is_held = Nodes(self, 1, answer), threading.Event(), threading.Event()
        transport = httpx.AsyncHTTPTransport(limits=httpx.Limits(max_keepalive_connections=0))
        client = self.client(nodes.urls, transport=transport)
        asyncio.run(main())

    def test_exit_of_a_child_leaves_the_connections_of_its_parent_alone(self):
        server = RawServer(self, lambda *_: response(VIEW))
        self.assertEqual(run_program("fork_with_asyncio.py", server.url), "")
        self.assertEqual((len(server.opened), len(server.heads)), (1, 2))

    def test_client_works_in_many_loops_and_ends_silently(self):
        lines = [
            "import asyncio, gc, palisade, threading",
            f"url = {RawServer(self, lambda *_: response(VIEW)).url!r}",
            "client = palisade.AsyncClient(url, timeout=60)",
            "threads = [threading.Thread(target=asyncio.run, args=[client.holders('a')]) for _ in range(3)]",
            "[thread.start() for thread in threads], [thread.join() for thread in threads]",
            "closed, left_open = asyncio.new_event_loop(), asyncio.new_event_loop()",
            "closed.run_until_complete(client.holders('a')), closed.close()",
            "left_open.run_until_complete(palisade.AsyncClient(url, timeout=60).holders('a')), gc.collect()",
            "print(left_open.run_until_complete(client.holders('a')))",
            "import warnings; warnings.filterwarnings('ignore', '.*aclose.*never awaited')  # for any open generator",
        ]
        printed = subprocess.check_output([sys.executable, "-c", "\n".join(lines)], stderr=subprocess.STDOUT, text=True)
        self.assertEqual(printed, "[]\n")


class Options(unittest.TestCase):
    def test_client_names_the_wrong_option_and_no_secret(self):
        own = httpx.MockTransport(lambda _: httpx.Response(200))
        # tests/clients/protocol has the options that all clients reject.
        for options in (
            {"headers": {"X": 5}},
            *({name: "sesame", "transport": own} for name in ("proxy", "ca", "certificate", "key")),
            {"transport": httpx.AsyncHTTPTransport()},
            {"observer": asyncio.sleep},
        ):
            with self.subTest(options):
                with self.assertRaisesRegex((ValueError, TypeError), f"^{next(iter(options))}") as refused:
                    palisade.Client("https://a", **options)
                self.assertNotIn("sesame", str(refused.exception))


if __name__ == "__main__":
    unittest.main()
