"""A worker for `test_invoices`. Several workers mail invoices under one lock.

The "mailbox" is a table, which shows how often each invoice was mailed. If the file `pause-N` exists when invoice N is
due, the worker waits until the file is gone. If the file `freeze-N` exists, the worker stops itself, as `kill -STOP`
does.
"""

from __future__ import annotations

import os
import signal
import sqlite3
import sys
import time
from pathlib import Path

import palisade


def mail(db: sqlite3.Connection, invoice: int, token: int, guarded: bool) -> bool:
    """Mails an invoice. The guard, one row with the largest fencing token so far, refuses older fencing tokens."""
    with db:
        db.execute("BEGIN IMMEDIATE")
        newest = db.execute("UPDATE guard SET token = ? WHERE token <= ?", (token, token)).rowcount == 1
        if newest or not guarded:
            db.execute("UPDATE invoice SET mailed = mailed + 1 WHERE id = ?", (invoice,))
        return newest or not guarded


def main(urls: str, folder: Path, guarded: bool) -> None:
    client = palisade.Client(urls)
    db = sqlite3.connect(folder / "invoices.db", timeout=30, isolation_level=None)
    while True:
        try:
            with client.lock(str(folder), ttl=3, stop_time=0.5) as lock:
                due = db.execute("SELECT min(id) FROM invoice WHERE mailed = 0").fetchone()[0]
                if due is None:
                    return
                token = lock.token
                while (folder / f"pause-{due}").exists():
                    time.sleep(0.01)
                if (folder / f"freeze-{due}").exists():
                    (folder / f"freeze-{due}").unlink()
                    # The worst moment: after every check, and before the write.
                    os.kill(os.getpid(), signal.SIGSTOP)
                if not mail(db, due, token, guarded):
                    print("refused", due, flush=True)
        except palisade.LockLost as loss:
            print("lost", loss, flush=True)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3] == "guarded")
