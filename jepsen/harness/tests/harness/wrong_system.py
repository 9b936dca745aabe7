#!/usr/bin/env python3
"""A small system for all workloads of adapters, and its adapter. n1 keeps the data, and the others ask it.

The variable WRONG says what is wrong with it. NODE is a name such as n2.

    nothing
    shares-nothing      each node keeps its own data
    stale-NODE          the node passes changes on, but answers from a copy that it renews every 2 s
    stale-holders-NODE  the node says of every lock that nobody holds it
    always-grants       a lock is granted although it is held
    drops-writes        changes are acknowledged, and forgotten
    refuses-NODE        the node refuses every request
    ignores-ttl         nothing, but the adapter gives every lease the same short life
    renews-by-key       nothing, but the adapter looks for the lock in the `key` of a renewal
    needs-key           the same, and the adapter's client ends without it
    starts-late         nothing, but nodes open other ports at once, and their port for clients only after 8 s
"""

import copy
import json
import os
import socket
import socketserver
import sys
import threading
import time
from typing import Any

WRONG = os.environ["WRONG"]
DATA = ["register", "cas-register", "set", "list", "counter", "queue", "bank", "transactions"]
LOCKS = ["lock", "tokens", "renew", "wait", "holders"]
LIFE_S = 3  # Longer than the TTL, so that renewals succeed on a busy machine.
Json = dict[str, Any]


class RefusedError(Exception):
    pass


def use_data(data: Json, f: str, key: str, value: Any) -> Any:
    if f == "txn":
        steps = []
        for name, number, element in value:
            elements = data.setdefault(str(number), [])
            elements += [element] if name == "append" else []
            steps.append([name, number, element if name == "append" else list(elements)])
        return steps
    empty = {"set": [], "list": [], "queue": [], "counter": 0, "bank": {str(number): 10 for number in range(5)}}
    old = data.setdefault(key, empty.get(key.split("/", maxsplit=1)[0]))
    if f == "read":
        return copy.copy(old)
    if f == "dequeue":
        return old.pop(0) if old else None
    if f == "transfer":
        if old[str(value["from"])] < value["amount"]:
            raise RefusedError("too little money")
        old[str(value["from"])] -= value["amount"]
        old[str(value["to"])] += value["amount"]
    elif f == "cas":
        if old != value[0]:
            raise RefusedError("the value differs")
        data[key] = value[1]
    elif f == "write":
        data[key] = value
    else:
        data[key] += [value] if isinstance(old, list) else value
    return None


def use_lock(data: Json, f: str, key: str, value: Any) -> Any:
    now = time.monotonic()
    holds = data["holds"] = [hold for hold in data.get("holds", []) if hold["until"] > now]
    holders = [{"lease": hold["lease"], "token": hold["token"]} for hold in holds if hold["key"] == key]
    if f == "read":
        return holders
    if f == "acquire":
        if holders and WRONG != "always-grants":
            raise RefusedError("lock_held")
        token = time.monotonic_ns()
        life = LIFE_S if WRONG == "ignores-ttl" else max(LIFE_S, value["ttl_ms"] / 1000)
        holds.append({"key": key, "lease": value["lease"], "token": token, "until": now + life})
        return {"token": token}
    own = [hold for hold in holds if hold["lease"] == value["lease"]]
    if WRONG == "renews-by-key":
        own = [hold for hold in own if hold["key"] == key]
    for hold in own:
        hold["until"] = max(hold["until"], now + LIFE_S) if f == "renew" else now
    if f == "renew" and not own:
        raise RefusedError("lease_ended")
    return {"ttl_ms": 2000} if f == "renew" else {"was_held": bool(own)}


def ask(address: str, request: Json) -> Json:
    host, port = address.split(":")
    try:
        with socket.create_connection((host, int(port)), 5) as connection:
            connection.sendall(json.dumps(request).encode() + b"\n")
            return json.loads(connection.makefile().readline())
    except (OSError, ValueError) as error:
        return {"type": "info", "error": str(error)}


class Node:
    def __init__(self, spec: Json) -> None:
        self.name, self.keeper = spec["name"], spec["peers"]["n1"]
        self.data: Json = {}
        self.old_data: Json = {}
        self.copied_at = 0.0
        self.mutex = threading.Lock()

    def apply(self, data: Json, request: Json) -> Json:
        f, key, value = request["f"], request["key"], request["value"]
        use = use_data if key and key.split("/")[0] in DATA else use_lock
        with self.mutex:
            try:
                return {"type": "ok", "value": use(data, f, key, value)}
            except RefusedError as error:
                return {"type": "fail", "error": str(error)}

    def answer_peer(self, request: Json) -> Json:
        if request["f"] == "copy":
            with self.mutex:
                return copy.deepcopy(self.data)
        return self.apply({} if WRONG == "drops-writes" else self.data, request)

    def answer_client(self, request: Json) -> Json:
        if f"refuses-{self.name}" == WRONG:
            return {"type": "fail", "error": "out of order"}
        if WRONG == "shares-nothing":
            return self.apply(self.data, request)
        stale = {f"stale-{self.name}": ["read", "dequeue", "txn", "acquire"], f"stale-holders-{self.name}": ["read"]}
        if request["f"] not in stale.get(WRONG, []):
            return ask(self.keeper, request)
        if time.monotonic() > self.copied_at + 2:
            self.old_data, self.copied_at = ask(self.keeper, {"f": "copy"}), time.monotonic()
        ask(self.keeper, request)
        return self.apply({} if "holders" in WRONG else self.old_data, request)


def serve(host: str, port: int, answer: Any) -> None:
    class Connection(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            for line in self.rfile:
                self.wfile.write(json.dumps(answer(json.loads(line))).encode() + b"\n")

    socketserver.ThreadingTCPServer.request_queue_size = 100
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    threading.Thread(target=socketserver.ThreadingTCPServer((host, port), Connection).serve_forever).start()


def become_node(spec: Json) -> None:
    node = Node(spec)
    host, port = spec["listen_peer"].split(":")
    serve(host, int(port), node.answer_peer)
    if WRONG == "starts-late":
        for other in [int(port) + 1, 0]:
            serve(host, other, node.answer_peer)
        time.sleep(8)
    serve(host, int(spec["listen"].split(":")[1]), node.answer_client)
    threading.Event().wait()


if sys.argv[1] == "client":
    for request in map(json.loads, sys.stdin):
        if WRONG == "needs-key":
            request["key"].encode()
        print(json.dumps(ask(request["node"], request)), flush=True)
elif sys.argv[1] == "node":
    become_node(json.loads(sys.argv[2]))
else:
    more = {"faults": ["pause"], "peer_ports": 2, "isolation": ["read-committed", "strict-serializable"]}
    print(json.dumps({"version": WRONG, "features": DATA + LOCKS, **more}))
