"""A FastAPI application. test_stacks.py runs it."""

import asyncio
import os
import time
from typing import Annotated

import uvloop
from fastapi import Depends, FastAPI

import palisade

app = FastAPI()
async_client = palisade.AsyncClient(timeout=60)
TTL = float(os.environ["TTL"])


@app.get("/ready")
async def ready():
    assert isinstance(asyncio.get_running_loop(), uvloop.Loop)
    return {}


async def bill(token):
    """Takes until the test has revoked the lock."""
    await asyncio.Event().wait()


@app.post("/invoices")
async def send_invoices() -> str:
    async with async_client.lock("invoices", timeout=30) as lock:
        await bill(lock.token)
    return "sent"


async def locked():
    async with async_client.lock("invoices", timeout=30) as lock:
        yield lock


@app.post("/invoices-with-a-dependency")
async def send_invoices_with_a_dependency(lock: Annotated[palisade.AsyncLock, Depends(locked)]) -> str:
    await bill(lock.token)
    return "sent"


def block_until_lost(lock):
    while lock.held:
        time.sleep(0.02)
    return "sent"


@app.post("/blocking")
async def blocking() -> str:
    async with async_client.lock("invoices", timeout=30) as lock:
        return block_until_lost(lock)


@app.post("/blocking-with-a-dependency")
async def blocking_with_a_dependency(lock: Annotated[palisade.AsyncLock, Depends(locked)]) -> str:
    return block_until_lost(lock)


@app.get("/{name}")
async def hold(name: str):
    async with async_client.lock(name, ttl=TTL, stop_time=0) as lock:
        began = time.monotonic()
        await asyncio.sleep(TTL + 0.5)
        return {"token": lock.token, "began": began, "ended": time.monotonic()}
