"""Acquires locks with redis-py, on requests in JSON lines. See jepsen/harness/src/clients/README.md."""

import json
import sys
import threading
import time

import redis


def count_cycles(client, workers, ms):
    until = time.monotonic() + ms / 1000
    counts = [0] * workers

    def work(number):
        while time.monotonic() < until:
            with client.lock(f"cycles/{number}", timeout=15):
                counts[number] += 1

    threads = [threading.Thread(target=work, args=(number,)) for number in range(workers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return {"cycles": sum(counts)}


for line in sys.stdin:
    request = json.loads(line)
    result = {}
    if request["f"] == "open":
        client = redis.Redis.from_url(request["endpoints"])
    else:
        result = count_cycles(client, request["workers"], request["ms"])
    print(json.dumps({"id": request["id"], "ok": result}), flush=True)
