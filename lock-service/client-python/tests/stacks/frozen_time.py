"""Uses locks while freezegun or time-machine changes the time, and afterwards."""

import asyncio
import datetime
import os
import sys
import time

import freezegun
import time_machine

import palisade

TTL = float(os.environ["TTL"])
client = palisade.Client(timeout=60)
freeze = {"freezegun": freezegun.freeze_time, "time-machine": lambda when: time_machine.travel(when, tick=False)}
name = sys.argv[1]


async def use_asyncio():
    async with palisade.AsyncClient(timeout=60).lock(f"{name}/asyncio"):
        pass


for year in (2001, 2101):
    with freeze[name](datetime.datetime(year, 1, 1)), client.lock(name, ttl=600) as lock:
        left = lock.check()
        time.sleep(0.2)
        assert lock.check() < left - 0.19, "the time that is left must run out in real time"
        asyncio.run(use_asyncio())

with client.lock(name, ttl=TTL, stop_time=0) as lock:
    time.sleep(TTL + 0.5)
    with freeze[name](datetime.datetime(2001, 1, 1)):
        time.sleep(TTL + 0.5)
        assert lock.check() < TTL
print("renewed")
