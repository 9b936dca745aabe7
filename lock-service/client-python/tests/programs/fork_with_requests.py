"""Forks while it connects, or after a line of input, while its request waits. The child lives until the input ends."""

import asyncio
import os
import sys

import palisade
from palisade import _call, _delivery

_call.ATTEMPT = _delivery.LONGEST_CONNECT = _delivery.LONGEST_BODY = 600
kind, url, ca, moment = sys.argv[1:]
client = getattr(palisade, kind)(url, timeout=600, ca=ca)
children = []


def fork():
    children.append(os.fork())
    if not children[-1]:
        print("forked", flush=True)
        os.read(0, 1)
        os._exit(0)


async def main():
    if moment == "connecting":
        sys.addaudithook(lambda event, _: event == "socket.connect" and not children and fork())
    request = asyncio.ensure_future(asyncio.to_thread(client.holders, "a") if kind == "Client" else client.holders("a"))
    if moment == "waiting":
        await asyncio.to_thread(os.read, 0, 1)
        fork()
    print(await request, flush=True)
    await asyncio.sleep(600)


asyncio.run(main())
