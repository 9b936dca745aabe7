"""A slow network: forwards TCP from PORT to TARGET_PORT on ADDRESS.

    delay.py ADDRESS PORT TARGET_PORT FILE

FILE has the time of a round trip in milliseconds, and may change at any time.
"""

import asyncio
import contextlib
import sys
import time
from pathlib import Path


async def forward(source: asyncio.StreamReader, sink: asyncio.StreamWriter, file: Path) -> None:
    pieces: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(1024)

    async def deliver() -> None:
        # The nodes close their connections when they like.
        with contextlib.suppress(ConnectionError), contextlib.closing(sink):
            while True:
                due, piece = await pieces.get()
                await asyncio.sleep(due - time.monotonic())
                if not piece:
                    return
                sink.write(piece)
                await sink.drain()

    delivery = asyncio.create_task(deliver())
    while not delivery.done():
        try:
            piece = await source.read(65536)
        except ConnectionError:
            piece = b""
        await pieces.put((time.monotonic() + int(file.read_text()) / 2000, piece))
        if not piece:
            break
    await delivery


async def main(address: str, port: str, target_port: str, name: str) -> None:
    async def serve(from_caller: asyncio.StreamReader, to_caller: asyncio.StreamWriter) -> None:
        try:
            from_node, to_node = await asyncio.open_connection(address, int(target_port))
        except ConnectionError:
            to_caller.close()
            return
        await asyncio.gather(forward(from_caller, to_node, Path(name)), forward(from_node, to_caller, Path(name)))

    server = await asyncio.start_server(serve, address, int(port))
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
