"""A FastAPI application. test_stacks.py runs it."""

import asyncio
import os
import time

import uvloop
from fastapi import FastAPI

import palisade

app = FastAPI()
client = palisade.AsyncClient(timeout=60)
TTL = float(os.environ["TTL"])


@app.get("/ready")
async def ready():
    assert isinstance(asyncio.get_running_loop(), uvloop.Loop)
    return {}


@app.get("/{name}")
async def hold(name: str):
    async with client.lock(name, ttl=TTL, stop_time=0) as lock:
        began = time.monotonic()
        await asyncio.sleep(TTL + 0.5)
        return {"token": lock.token, "began": began, "ended": time.monotonic()}
