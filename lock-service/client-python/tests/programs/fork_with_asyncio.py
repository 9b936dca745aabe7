"""Sends a request before and after a child has exited in the normal way."""

import asyncio
import os
import sys

import palisade
from palisade import _call, _delivery

# A busy machine must not make the client give up a connection.
_call.ATTEMPT = _delivery.LONGEST_CONNECT = _delivery.LONGEST_BODY = 30

client, loop = palisade.AsyncClient(sys.argv[1], timeout=60), asyncio.new_event_loop()
loop.run_until_complete(client.holders("a"))
if not os.fork():
    sys.exit()
os.wait()
loop.run_until_complete(client.holders("a"))
