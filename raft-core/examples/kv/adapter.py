#!/usr/bin/env python3
"""Lets palisade-jepsen test the key-value store. Needs the program `kv` in the PATH, or its path in KV_PROGRAM."""

import contextlib
import http.client
import json
import os
import shutil
import sys
import time
from typing import Any

PROGRAM = os.environ.get("KV_PROGRAM", "kv")


class Failed(Exception):
    """The request had no effect, and never will."""


class Refused(Failed):
    """The store has given its final answer: a repetition would get the same."""

    def __init__(self, status: int, why: str) -> None:
        super().__init__(why)
        self.status = status


class Unknown(Exception):
    """The request may have had its effect, or may have it later."""


def info() -> dict[str, Any]:
    if not shutil.which(PROGRAM):
        sys.exit(f"there is no program {PROGRAM}: build the example, and put its path into KV_PROGRAM")
    features = ["cas-register", "list", "leader", "transfer", "membership", "snapshots"]
    faults = ["kill", "pause", "restart", "partition", "links", "clients", "late", "stall", "power", "disk"]
    return {"version": "kv", "features": features, "faults": [*faults, "transfer", "membership", "snapshot"]}


def become_node(spec: dict[str, Any]) -> None:
    own, peers = spec["peers"][spec["name"]], sorted(spec["peers"].values())
    command = [PROGRAM, "serve", "--plaintext", "--name", spec["name"], "--data", spec["data"]]
    command += ["--http", spec["listen"], "--peer", own, "--listen-peer", spec["listen_peer"]]
    if spec.get("join"):
        command += ["--join", ",".join(peer for peer in peers if peer != own)]
    else:
        command += ["--initial-peers", ",".join(peers)] if len(peers) > 1 else ["--alone"]
    os.execvp(PROGRAM, command)


def send(node: str, deadline: float, method: str, path: str, body: Any = None) -> Any:
    """Sends one request, and returns the JSON of the answer."""
    timeout = max(deadline - time.monotonic(), 0.01)
    with contextlib.closing(http.client.HTTPConnection(node, timeout=timeout)) as connection:
        try:
            connection.connect()
        except OSError as error:
            raise Failed("connection_refused") from error
        try:
            connection.request(method, path, body and json.dumps(body), {"content-type": "application/json"})
            response = connection.getresponse()
            text = response.read().decode().strip()
        except (OSError, http.client.HTTPException) as error:
            raise Unknown(repr(error)) from error
    if response.status < 300:
        return json.loads(text or "null")
    if response.status < 500:
        raise Refused(response.status, text)
    raise Failed("no_leader") if response.status == 503 else Unknown(text)


class Session:
    """Repeats a write while its outcome is unknown. The store must apply it only once."""

    def __init__(self) -> None:
        self.id: str | None = None
        self.sequence = 0

    def write(self, node: str, deadline: float, method: str, path: str, body: Any) -> None:
        try:
            self.id = self.id or send(node, deadline, "POST", "/sessions")["session"]
        except Unknown as error:
            raise Failed("no_leader") from error  # The write itself was not sent.
        self.sequence += 1
        path += f"?session={self.id}&sequence={self.sequence}"
        # Faults lose few answers. So pretend to lose the first answer to every third write.
        loses_answer = self.sequence % 3 == 0
        may_be_applied = False
        while time.monotonic() < deadline:
            try:
                send(node, min(deadline, time.monotonic() + 1), method, path, body)
                if not loses_answer:
                    return
                loses_answer, may_be_applied = False, True
            except Unknown:
                may_be_applied = True
            except Failed as error:
                if isinstance(error, Refused):
                    if error.status != 410:
                        raise
                    self.id = None
                    break
                if not may_be_applied:
                    raise
                # This try had no effect, but that says nothing about the earlier ones.
                time.sleep(0.05)
        raise Unknown("no try got an answer") if may_be_applied else Failed("not applied")


def read(node: str, deadline: float, key: str) -> str | None:
    try:
        return send(node, deadline, "GET", f"/keys/{key}")["value"]
    except Refused as error:
        if error.status == 404:
            return None
        raise


def administer(f: str, value: Any, node: str, deadline: float) -> bool | None:
    if f == "remove-member":
        read(node, deadline, "any")  # After a read, this node knows the current members.
    status = send(node, deadline, "GET", "/status")
    ids = {member["member"]["name"]: member["node"] for member in status["members"]}
    if f == "leader":
        return status["progress"]["leader"] == status["node"]
    if f == "snapshot":
        send(node, deadline, "POST", "/snapshot")
    elif f == "transfer-leadership":
        if value["to"] and value["to"] not in ids:
            raise Failed("there is no such member")
        send(node, deadline, "POST", "/leader", {"to": ids.get(value["to"])})
    elif f == "remove-member":
        if not any(member["voter"] for member in status["members"] if member["node"] == status["node"]):
            raise Failed("the new node has no vote yet")
        if value["name"] in ids:
            send(node, deadline, "DELETE", f"/members/{ids[value['name']]}")
        elif not status["membership"]["committed"]:
            raise Unknown("the removal is not committed yet")
    return None  # `add-member` needs nothing: a new node asks to be added.


def call(session: Session, f: str, key: str, value: Any, node: str, timeout_ms: int) -> Any:
    deadline = time.monotonic() + timeout_ms / 1000
    if f == "read":
        text = read(node, deadline, key)
        if key.startswith("list/"):
            return [json.loads(element) for element in (text or "").split()]
        return json.loads(text or "null")
    if f == "write":
        return session.write(node, deadline, "PUT", f"/keys/{key}", {"value": json.dumps(value)})
    if f == "cas":
        old, new = value
        body = {"old": None if old is None else json.dumps(old), "value": json.dumps(new)}
        return session.write(node, deadline, "POST", f"/compare-and-set/{key}", body)
    if f == "append":
        return session.write(node, deadline, "POST", f"/append/{key}", {"text": f"{json.dumps(value)} "})
    return administer(f, value, node, deadline)


def serve_requests() -> None:
    session = Session()
    for line in sys.stdin:
        try:
            answer = {"type": "ok", "value": call(session, **json.loads(line))}
        except Failed as error:
            answer = {"type": "fail", "error": str(error)}
        except Unknown as error:
            answer = {"type": "info", "error": str(error)}
        print(json.dumps(answer), flush=True)


if sys.argv[1] == "client":
    serve_requests()
elif sys.argv[1] == "node":
    become_node(json.loads(sys.argv[2]))
else:
    print(json.dumps(info()))
