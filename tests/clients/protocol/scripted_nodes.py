"""Nodes that answer as a healthy cluster would, unless a case changes their answers. They grant every lock.

A node's port also serves HTTPS after `use_tls`, and acts as a proxy that answers in the place of any target."""

from __future__ import annotations

import _thread
import base64
import contextlib
import hashlib
import itertools
import json
import select
import socket
import ssl
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

Json = dict[str, Any]
HEALTH_CHECKS = ("/healthz", "/readyz")
NONCE = "palisade-nonce"
PROXY_LOGIN = "Basic " + base64.b64encode(b"me:sesame@+").decode()
TLS_HANDSHAKE = b"\x16"


@dataclass
class Request:
    node: int
    connection: int
    path: str
    body: Json
    """The JSON of a POST, or the query of a GET."""
    timeout_ms: int
    headers: Message
    target: str
    """As in the request line: with the prefix, and for a proxy with the host."""
    end: str | None = None
    """How the client has given up an unanswered request: "closed" or "reset"."""


@dataclass
class Answer:
    body: Json | str = field(default_factory=dict)
    status: int = 200
    raw: Iterable[bytes] = ()
    """The pieces of a whole response, to send instead. The node closes the connection after one of HTTP/1.0."""
    nonce: str | None = None
    """The nonce of the request to which this answer really belongs."""


DROP = Answer()
"""Closes the connection without an answer."""
HANG = Answer()
"""Keeps the connection open, and never answers."""
Script = Callable[[Request, Json], "Answer | None"]
"""Gets a request and its healthy answer. It may change that answer, or return another one."""


def problem(status: int, code: str, retryable: bool = False, outcome: str = "not_applied", **fields: Any) -> Answer:
    detail = code.replace("_", " ")
    body = {"type": "about:blank", "title": detail, "status": status, "code": code, "detail": detail}
    return Answer({**body, "retryable": retryable, "outcome": outcome, **fields}, status)


def lease_id(secret: str) -> str:
    return hashlib.sha256(bytes.fromhex(secret)).hexdigest()[:32]


class HealthyCluster:
    """Asks for renewals as often as clients allow, which is after a twentieth of the TTL."""

    def __init__(self) -> None:
        self.counter = itertools.count(100)
        self.ttls: dict[str, int] = {}
        self.holds: dict[str, dict[str, Json]] = {}

    def answer(self, path: str, body: Json) -> Json:
        position = f"{next(self.counter)}.0"
        answer = {"position": position}
        if path == "/v1/fence":
            return {**answer, "lock": body["lock"], "token": int(body["token"]), "verdict": "superseded"}
        if path == "/v1/locks":
            return {**answer, "lock": body["name"], "holders": [], "queue": []}
        if path == "/v1/events":
            return answer
        if "leases" in body:
            renewals = [{"lease_id": lease_id(lease), "renewal": self.renewal(lease)} for lease in body["leases"]]
            return {**answer, "leases": renewals}
        lease = body["lease"]
        self.ttls.setdefault(lease, body.get("ttl_ms") or 15_000)
        holds = self.holds.setdefault(lease, {})
        about_lease = {**answer, "lease_id": lease_id(lease)}
        if path in ("/v1/acquire", "/v1/start"):
            names = [lock["name"] for lock in body.get("locks") or []] or [body.get("lock") or body["one_of"][0]]
            for name in names:
                holds.setdefault(name, {"lock": name, "mode": "exclusive", "token": next(self.counter)})
            locks = [dict(holds[name]) for name in names]
            grant = {"granted": True, "locks": locks, "request_id": body["request_id"], "queued_position": position}
            attempt = {"attempt": 1} if "once" in body else {}
            return {**about_lease, **self.renewal(lease), **grant, **attempt, "lease": lease}
        if path == "/v1/finish":
            return {**answer, "token": body["token"], "result": body["result"]}
        if path == "/v1/release":
            tokens = [{"token": token, "was_held": True} for token in body.get("tokens") or [body["token"]]]
            return {**answer, "was_held": True, "tokens": tokens}
        if path == "/v1/update":
            return {**answer, "lock": next(name for name, hold in holds.items() if hold["token"] == body["token"])}
        answers: dict[str, Json] = {
            "/v1/leases": {**about_lease, **self.renewal(lease), "lease": lease},
            "/v1/renew": {**about_lease, **self.renewal(lease)},
            "/v1/leases/revoke": {**about_lease, "was_live": True},
            "/v1/cancel": {**answer, "result": "cancelled"},
        }
        return answers[path]

    def renewal(self, lease: str) -> Json:
        ttl_ms = self.ttls[lease]
        holds = [dict(hold) for hold in self.holds[lease].values()]
        return {"ttl_ms": ttl_ms, "remaining_ms": ttl_ms, "renew_after_ms": 1, "holds": holds}


class Nodes:
    def __init__(self, count: int) -> None:
        self.script: Script = lambda request, answer: None
        self.errors: list[BaseException] = []
        """What the script has raised."""
        self.cluster = HealthyCluster()
        self.requests: list[Request] = []
        self.leader: int | None = None
        """The node that responses name as the leader. Without one, they have no such header, as during an election."""
        self.repeats_nonce = True
        """Nodes of 0.8.0 do not."""
        self.silent_node: int | None = None
        """The node that answers nothing, not even health checks."""
        self.abandoned_after: list[int] = []
        """For each request that the client has given up at the silent node, how many requests had arrived by then."""
        self.health_checks: list[Request] = []
        self.health_check_seconds = 0.0
        self.connections = itertools.count()
        self.first_known_connection = 0
        self.forgotten_requests: list[Request] = []
        self.prefix = ""
        self.tunnels: list[str] = []
        self.connect_status = 200
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        """Replacing it is like a restart: the next request on an older connection closes that connection."""
        self.folder = tempfile.TemporaryDirectory()
        self.mutex = threading.Lock()
        self.servers: list[Server] = []
        for number in range(count):
            Server(self, number).start()
        self.urls = [server.url for server in self.servers]

    def to(self, *paths: str) -> list[Request]:
        return [request for request in list(self.requests) if request.path in paths]

    def use_tls(self, names: str = "IP:127.0.0.1,DNS:localhost,DNS:node.invalid") -> tuple[str, str, str]:
        """Returns the files of a CA, and of a certificate and its key that serve both the nodes and a client."""
        ca, ca_key, certificate, key = (f"{self.folder.name}/{name}" for name in ("ca", "ca-key", "certificate", "key"))
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes".split()
        leaf = f"-addext basicConstraints=CA:FALSE -addext subjectAltName={names}".split()
        for options in (
            ["-subj", "/CN=CA", "-out", ca, "-keyout", ca_key],
            ["-subj", "/CN=node", "-out", certificate, "-keyout", key, "-CA", ca, "-CAkey", ca_key, *leaf],
        ):
            subprocess.run([*new, *options], check=True, capture_output=True)
        self.tls.load_cert_chain(certificate, key)
        self.tls.load_verify_locations(ca)
        return ca, certificate, key

    def forget_connections(self) -> None:
        """From now on, all that is sent over today's connections is lost, as after the restart of a balancer."""
        self.first_known_connection = next(self.connections)

    def answer(self, request: Request) -> Answer:
        if request.connection < self.first_known_connection:
            if request.path not in HEALTH_CHECKS:
                self.forgotten_requests.append(request)
            return HANG
        if request.path in HEALTH_CHECKS:
            self.health_checks.append(request)
            time.sleep(self.health_check_seconds)
            return HANG if request.node == self.silent_node else Answer()
        try:
            with self.mutex:
                self.requests.append(request)
                healthy = self.cluster.answer(request.path, request.body)
            return HANG if request.node == self.silent_node else self.script(request, healthy) or Answer(healthy)
        except Exception as error:
            self.errors.append(error)
            return DROP

    def close(self) -> None:
        for server in self.servers:
            server.shutdown()
            server.server_close()
        self.folder.cleanup()


class Server(ThreadingHTTPServer):
    """It refuses connections until `start`."""

    request_queue_size = socket.SOMAXCONN

    def __init__(self, nodes: Nodes, number: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler, bind_and_activate=False)
        self.server_bind()
        self.nodes, self.number, self.url = nodes, number, f"http://127.0.0.1:{self.server_port}"

    def start(self) -> None:
        self.server_activate()
        self.nodes.servers.append(self)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def process_request(self, request: Any, client_address: Any) -> None:
        """`Thread.start` waits until its thread runs. On a busy machine, a burst would time out in the backlog."""
        _thread.start_new_thread(self.process_request_thread, (request, client_address))


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def handle(self) -> None:
        self.number = next(self.server.nodes.connections)
        # Clients close the connection of a request that they give up, or of a node that they do not trust.
        with contextlib.suppress(OSError):
            if self.request.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
                self.start_tls()
            super().handle()

    def start_tls(self) -> None:
        super().finish()
        self.request = self.server.nodes.tls.wrap_socket(self.request, server_side=True, do_handshake_on_connect=False)
        self.setup()

    def finish(self) -> None:
        super().finish()
        if isinstance(self.request, ssl.SSLSocket):
            # Read until the client closes. Unread data would reset the connection, and hide a TLS alert.
            with self.request, self.request.makefile("rb") as rest, contextlib.suppress(OSError):
                self.request.shutdown(socket.SHUT_WR)
                rest.read()

    def do_CONNECT(self) -> None:
        status = self.server.nodes.connect_status if self.headers["proxy-authorization"] == PROXY_LOGIN else 407
        if status != 200:
            return self.send_error(status)
        self.server.nodes.tunnels.append(self.path)
        self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
        self.start_tls()
        self.close_connection = False

    def do_GET(self) -> None:
        self.reply(dict(parse_qsl(urlsplit(self.path).query)))

    def do_POST(self) -> None:
        length = int(self.headers["content-length"])
        text = self.rfile.read(length)
        if len(text) < length:
            raise ConnectionError
        self.reply(json.loads(text))

    def reply(self, body: Json) -> None:
        if self.path.startswith("http:") and self.headers["proxy-authorization"] != PROXY_LOGIN:
            return self.send_error(407)
        nodes = self.server.nodes
        if isinstance(self.request, ssl.SSLSocket) and self.request.context is not nodes.tls:
            raise ConnectionError
        path = urlsplit(self.path).path.removeprefix(nodes.prefix)
        timeout_ms = int(self.headers.get("palisade-timeout-ms", 0))
        request = Request(self.server.number, self.number, path, body, timeout_ms, self.headers, self.path)
        answer = nodes.answer(request)
        if answer is HANG:
            request.end = self.wait_for_end()
            if request.node == nodes.silent_node:
                nodes.abandoned_after.append(len(nodes.requests))
        if answer is HANG or answer is DROP:
            self.close_connection = True
            return
        if answer.raw:
            for piece in answer.raw:
                self.wfile.write(piece)
                self.close_connection |= piece.startswith(b"HTTP/1.0")
            return
        text = (answer.body if isinstance(answer.body, str) else json.dumps(answer.body)).encode()
        self.send_response(answer.status)
        self.send_header("content-type", "application/json" if answer.status < 400 else "application/problem+json")
        self.send_header("content-length", str(len(text)))
        if nodes.leader is not None:
            self.send_header("palisade-leader", "self" if nodes.leader == request.node else f"{nodes.leader:016x}")
        if nodes.repeats_nonce and (nonce := answer.nonce or self.headers[NONCE]):
            self.send_header(NONCE, nonce)
        self.end_headers()
        self.wfile.write(text)

    def wait_for_end(self) -> str:
        """Does not read, because TLS would answer an ordinary close with an alert, and so cause a reset."""
        ends = select.poll()
        ends.register(self.request, select.POLLRDHUP)
        [(_, events)] = ends.poll()
        return "reset" if events & select.POLLHUP else "closed"

    def log_message(self, *_: object) -> None:
        pass
