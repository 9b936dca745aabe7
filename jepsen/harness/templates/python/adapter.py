#!/usr/bin/env python3
"""Tells palisade-jepsen how to start kv_server.py and how to use it. Change it for your own system."""

import json
import os
import pathlib
import socket
import sys


def info():
    """What your system can do. The handbook's page "Test your own system" lists features and faults.

    Optional: "nodes": 1, if it always has this many; "one_port": True, if it serves clients and other nodes on one
    port; "peer_ports": 2, if it needs several for other nodes: that in `listen_peer` and in `peers`, and the next ones;
    "some_nodes_refuse": True, if healthy nodes reject all requests, for example because only the leader serves.
    """
    return {
        "version": "kv_server 1",
        "features": ["register", "cas-register"],
        "faults": ["kill", "pause", "restart", "partition", "links"],
    }


def node(spec):
    """Starts the node, or restarts it after a kill.

    It must exit within 20 s of SIGTERM. An exit without a signal is reported as a crash.

    It serves clients at `listen` and other nodes at `listen_peer`. It must advertise its address in `peers`, so that
    the others connect there, where the tester injects network faults. `data` is its directory, which may not exist yet.

    `exec` replaces this process by the server. Otherwise the server's connections to `peers` would be closed.
    """
    server = pathlib.Path(__file__).resolve().with_name("kv_server.py")
    command = [sys.executable, str(server), spec["data"], spec["listen"], spec["listen_peer"]]
    if spec["name"] != "n1":
        command.append(spec["peers"]["n1"])
    os.execv(command[0], command)


def call(request):
    """Makes one attempt at one node. Disable your library's retries and failover.

    "ok" means that it took effect, and "fail" that it did not and never will. Without a response, that is certain
    only if the request was never sent. Everything else is "info". Numbers must come back as they were written.
    """
    message = {"do": request["f"], "key": request["key"], "value": request["value"]}
    host, port = request["node"].split(":")
    timeout = request["timeout_ms"] / 1000
    try:
        connection = socket.create_connection((host, int(port)), timeout)
    except OSError as error:
        return {"type": "fail", "error": f"not sent: {error}"}
    try:
        with connection:
            connection.sendall(json.dumps(message).encode() + b"\n")
            answer = json.loads(connection.makefile().readline())
    except (OSError, ValueError) as error:
        return {"type": "info", "error": f"no response: {error}"}
    if "error" in answer:
        return {"type": "fail", "error": answer["error"]}
    return {"type": "ok", "value": answer["value"]}


if __name__ == "__main__":
    if sys.argv[1] == "info":
        print(json.dumps(info()))
    elif sys.argv[1] == "node":
        node(json.loads(sys.argv[2]))
    elif sys.argv[1] == "client":
        for line in sys.stdin:
            print(json.dumps(call(json.loads(line))), flush=True)
