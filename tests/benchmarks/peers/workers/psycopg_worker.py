"""The worker for psycopg, with the table and the functions of ../postgres.py: `psycopg_worker.py threads|asyncio`.

Each thread or task has its own connection.
"""

import json
import sys
import time
from pathlib import Path

import psycopg
from driver import Json, Round, serve

STATEMENTS: dict[str, str] = json.loads(Path(__file__).with_name("statements.json").read_text())


def statements_of(request: Json) -> list[str]:
    """Returns the statements that acquire and release a lock."""
    is_contended = len(set(request["names"])) < len(request["names"])
    return [STATEMENTS[it] for it in (("wait", "hand_off") if is_contended else ("acquire", "release"))]


class Threads:
    def __init__(self, url: str) -> None:
        self.url = url
        self.cursors = [self.connect()]

    def connect(self) -> psycopg.RawCursor[tuple[object, ...]]:
        return psycopg.RawCursor(psycopg.connect(self.url, autocommit=True, prepare_threshold=0))

    def cycles(self, request: Json) -> Json:
        self.cursors += [self.connect() for _ in request["names"][len(self.cursors) :]]
        self.acquire, self.release = statements_of(request)
        return Round(request).in_threads(self.cycle)

    def cycle(self, this: Round, number: int) -> None:
        cursor, name = self.cursors[number], this.names[number]
        if this.kind != "lock":
            return this.expect(len(cursor.execute(STATEMENTS[this.kind], (name,)).fetchall()))
        [(token,)] = cursor.execute(self.acquire, (name,)).fetchall()
        this.hold()
        assert cursor.execute(self.release, (name, token)).rowcount == 1, f"{name} was lost"

    def lock(self, request: Json) -> None:
        while not (row := self.cursors[0].execute(STATEMENTS["acquire"], (request["name"],)).fetchone()):
            time.sleep(request["poll_ms"] / 1000)
        self.held = (request["name"], row[0])

    def unlock(self, request: Json) -> None:
        assert self.cursors[0].execute(STATEMENTS["release"], self.held).rowcount == 1, f"{self.held} was lost"

    def fill(self, request: Json) -> None:
        insert = "INSERT INTO locks SELECT unnest($1::text[]), 1, now() + interval '1 h'"
        self.cursors[0].execute(insert, (request["names"],)).execute("ANALYZE locks")


class Tasks:
    def __init__(self, url: str) -> None:
        self.url = url
        self.cursors: list[psycopg.AsyncRawCursor[tuple[object, ...]]] = []

    async def cycles(self, request: Json) -> Json:
        for _ in request["names"][len(self.cursors) :]:
            connection = await psycopg.AsyncConnection.connect(self.url, autocommit=True, prepare_threshold=0)
            self.cursors.append(psycopg.AsyncRawCursor(connection))
        self.acquire, self.release = statements_of(request)
        return await Round(request).in_tasks(self.cycle)

    async def cycle(self, this: Round, number: int) -> None:
        cursor, name = self.cursors[number], this.names[number]
        if this.kind != "lock":
            return this.expect(len(await (await cursor.execute(STATEMENTS[this.kind], (name,))).fetchall()))
        [(token,)] = await (await cursor.execute(self.acquire, (name,))).fetchall()
        await this.hold_async()
        assert (await cursor.execute(self.release, (name, token))).rowcount == 1, f"{name} was lost"


if __name__ == "__main__":
    serve({"threads": Threads, "asyncio": Tasks}[sys.argv[1]])
