"""Imports the client inside a vcrpy cassette, and uses it afterwards. Arguments: the endpoint and the cassette."""

import asyncio
import sys

import vcr

with vcr.use_cassette(sys.argv[2]):
    import palisade

    client, async_client = palisade.Client(sys.argv[1], timeout=60), palisade.AsyncClient(sys.argv[1], timeout=60)

with client.lock("cassette", owner="program"):
    print(
        next(client.watch("cassette", after="1.0"))["lock"], asyncio.run(async_client.holders("cassette"))[0]["owner"]
    )
