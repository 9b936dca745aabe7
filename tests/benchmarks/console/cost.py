"""Prints what 100 open pages cost the node that serves them, while 10,000 locks are held."""

import asyncio
import os
import tempfile
from contextlib import closing, suppress
from pathlib import Path

from guarded_cluster import GuardedCluster

SECONDS = 30
SOURCES = Path(__file__).resolve().parents[3] / "lock-service/server/src/console"


async def open_pages(cluster: GuardedCluster, pages: int, changes_per_second: int) -> None:
    """Sends the requests of open pages. A page refreshes every 10 s, or every 2 s while locks change."""
    host, port = cluster.urls[0].removeprefix("http://").split(":")

    async def get(connection: tuple[asyncio.StreamReader, asyncio.StreamWriter], path: str) -> str:
        reader, writer = connection
        writer.write(f"GET {path} HTTP/1.1\r\nhost: {host}\r\nauthorization: Bearer {cluster.admin}\r\n\r\n".encode())
        head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
        assert head.startswith("http/1.1 200"), f"{path}: {head}{(await reader.read(4096)).decode()}"
        return head

    async def page(number: int) -> None:
        await asyncio.sleep(number / 50)
        events, data = [await asyncio.open_connection(host, port) for _ in range(2)]
        with closing(events[1]), closing(data[1]):
            await get(events, "/v1/events?prefix=")
            following = asyncio.create_task(events[0].read())
            while not following.done():
                for path in ["/v1/cluster", "/console/status", "/console/locks?text=&show=all"]:
                    head = await get(data, path)
                    await data[0].readexactly(int(head.partition("content-length:")[2].split()[0]))
                await asyncio.sleep(2 if changes_per_second else 10)
        raise AssertionError("the node closed the event stream")

    async def change() -> None:
        while changes_per_second:
            await asyncio.to_thread(lambda: cluster.revoke(cluster.acquire("busy", "alice")))
            await asyncio.sleep(1 / changes_per_second)

    load = asyncio.gather(change(), *map(page, range(pages)))
    with suppress(asyncio.TimeoutError):
        await asyncio.wait_for(load, SECONDS)


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def main() -> None:
    print(f"the page has {sum(file.stat().st_size for file in SOURCES.iterdir()) / 1024:.0f} KiB", flush=True)
    with tempfile.TemporaryDirectory() as directory, closing(GuardedCluster(Path(directory))) as cluster:
        cluster.hold_10_000_locks()
        node = cluster.processes[0].pid
        for load, pages, changes in [("no page", 0, 2), ("100 pages", 100, 0), ("100 pages, locks change", 100, 2)]:
            before = cpu_seconds(node)
            asyncio.run(open_pages(cluster, pages, changes))
            print(f"{load}: {(cpu_seconds(node) - before) / SECONDS:.1%} of a CPU core", flush=True)


if __name__ == "__main__":
    main()
