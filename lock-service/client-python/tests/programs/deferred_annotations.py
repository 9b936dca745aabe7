"""An annotation is evaluated only if somebody reads it."""

import asyncio
import sys
from typing import TYPE_CHECKING

import palisade

if TYPE_CHECKING:
    from palisade import AsyncLock, Lock


def work(lock: Lock) -> None:
    print("ran")


async def work_in_task(lock: AsyncLock) -> None:
    print("ran")


def ignore(_: Lock) -> None:
    pass


client = palisade.Client(sys.argv[1], observer=ignore, timeout=60)
client.once("annotations", "v7", work, lost=ignore)
client.record("annotations", work)
client.lead("annotations", work, on_leader=ignore)
client.with_lock("annotations")(work)()
asyncio.run(palisade.AsyncClient(sys.argv[1], timeout=60).with_lock("annotations")(work_in_task)())
