"""Implements palisade-jepsen's adapter protocol for a lock library. See "Test a lock library" in the handbook."""

from __future__ import annotations

import inspect
import json
import os
import shutil
import sys
import threading
import traceback
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple


class Request(NamedTuple):
    """An acquire. Times are in seconds."""

    name: str
    ttl: int
    wait: float
    shared: bool
    limit: int | None


def redis_server(host: str, port: int, directory: str) -> list[str]:
    """Returns the command for a Redis server that keeps its data when it is killed."""
    storage = ["--dir", directory, "--save", "", "--appendonly", "yes", "--appendfsync", "no"]
    return ["redis-server", "--bind", host, "--port", str(port), *storage]


def serve(
    *,
    connect: Callable[[str, int], Any],
    acquire: Callable[[Any, Request], Any],
    release: Callable[[Any], object],
    renew: Callable[[Any, int], object] | None = None,
    is_held: Callable[[Any], object] | None = None,
    features: Sequence[str] = (),
    faults: Sequence[str] = ("clients", "links", "pause"),
    server: Callable[[str, int, str], list[str]] = redis_server,
    fixed_ttl: int | None = None,
) -> None:
    """Runs the adapter. Set `fixed_ttl` if the library ignores the requested TTL, as with a session timeout."""
    clients: dict[str, Any] = {}
    locks: dict[str, tuple[Any, int]] = {}
    run = _start_event_loop() if inspect.iscoroutinefunction(acquire) else _run_directly

    def call(f: str, key: str, value: dict[str, Any], node: str) -> dict[str, Any]:
        if f == "acquire":
            if node not in clients:
                clients[node] = run(connect, *_split(node))
            ttl, shared = fixed_ttl or value["ttl_ms"] // 1000, value.get("mode") == "shared"
            request = Request(key, ttl, value["wait_ms"] / 1000, shared, value.get("limit"))
            lock = run(acquire, clients[node], request)
            if lock is True:
                sys.exit("acquire() returned True: return the lock object, which release() needs")
            if lock is None or (isinstance(lock, int) and not lock):
                # Not `lock_held`, which claims that there is a holder: libraries give up for other reasons too.
                return {"type": "fail", "error": "not_acquired"}
            locks[value["lease"]] = lock, ttl
            return {"type": "ok", "value": {"ttl_ms": ttl * 1000}}
        if value["lease"] not in locks:
            return {"type": "fail", "error": "already_released"}
        lock, ttl = locks[value["lease"]]
        if f == "renew" and renew:
            if run(renew, lock, ttl) == 0:  # False too, but not None.
                return {"type": "fail", "error": "not_renewed"}
            return {"type": "ok", "value": {"ttl_ms": ttl * 1000}}
        if f == "check" and is_held:
            return {"type": "ok"} if run(is_held, lock) else {"type": "fail", "error": "lost"}
        if f != "release":
            sys.exit(f"serve() has no function for the request `{f}`: remove its feature")
        del locks[value["lease"]]
        run(release, lock)
        return {"type": "ok"}

    if sys.argv[1:] == ["info"]:
        offered = ["lock", *features, *(["renew"] if renew else []), *(["check"] if is_held else [])]
        print(json.dumps({"version": os.path.basename(sys.argv[0]), "features": offered, "faults": faults, "nodes": 1}))
    elif sys.argv[1:2] == ["node"]:
        spec = json.loads(sys.argv[2])
        os.makedirs(spec["data"], exist_ok=True)
        command = server(*_split(spec["listen"]), spec["data"])
        os.execv(shutil.which(command[0]) or sys.exit(f"{command[0]} is not in PATH: install it"), command)
    elif sys.argv[1:] == ["client"]:
        _respond(call)
    else:
        sys.exit(f"usage: palisade-jepsen run --system {sys.argv[0]}")


def _run_directly(function: Callable[..., Any], *arguments: Any) -> Any:
    result = function(*arguments)
    if inspect.iscoroutine(result):
        result.close()
        sys.exit("the library returned a coroutine: define acquire() with `async def`")
    return result


def _start_event_loop() -> Callable[..., Any]:
    """The loop has its own thread, so that background renewals continue between requests."""
    import asyncio  # Slow to import, and clients restart often.

    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()

    async def run(function: Callable[..., Any], *arguments: Any) -> Any:
        result = function(*arguments)
        return await result if asyncio.iscoroutine(result) or asyncio.isfuture(result) else result

    return lambda *call: asyncio.run_coroutine_threadsafe(run(*call), loop).result()


def _split(address: str) -> tuple[str, int]:
    host, port = address.rsplit(":", 1)
    return host, int(port)


def _respond(call: Callable[..., dict[str, Any]]) -> None:
    # What the library prints must not be mistaken for a response.
    responses = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    sys.stdout = sys.stderr
    for line in sys.stdin:
        request = json.loads(line)
        try:
            response = call(request["f"], request["key"], request["value"], request["node"])
        except Exception as error:
            traceback.print_exc()
            place = traceback.extract_tb(error.__traceback__)[-1]
            is_in_adapter = place.filename == sys.modules["__main__"].__file__
            if is_in_adapter and isinstance(error, (AttributeError, NameError, TypeError)):
                # `sys.exit` would print this after closing `responses`, when the tester may have killed the process.
                print(f"line {place.lineno} of the adapter: {error!r}", flush=True)
                sys.exit(1)
            response = {"type": "info", "error": repr(error)}
        print(json.dumps(response), file=responses, flush=True)
