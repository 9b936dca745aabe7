// A worker for contention.py that uses a library from npm: node worker.js LIBRARY URL
const fs = require("fs");
const { setTimeout: pause } = require("timers/promises");
const Redis = require("ioredis");
const { Mutex } = require("redis-semaphore");
const { Redlock } = require("@sesamecare-oss/redlock");

const [library, url] = process.argv.slice(2);
const ttlMs = Number(process.env.TTL) * 1000;
const now = () => Number(process.hrtime.bigint()) / 1e9;

const client = new Redis(url);
client.on("error", (error) => console.error(error.message));
const redlock = new Redlock([client], { retryCount: 0, db: client.options.db });

// Each function runs the work if the lock is free.
const tryLocked = {
  async "redis-semaphore"(work) {
    const onLockLost = (error) => console.error(error.message);
    const mutex = new Mutex(client, "job", { lockTimeout: ttlMs, acquireAttemptsLimit: 1, onLockLost });
    if (await mutex.tryAcquire()) {
      await work();
      await mutex.release();
    }
  },
  async "sesamecare-redlock"(work) {
    const lock = await redlock.acquire(["job", "another"], ttlMs);
    await work();
    await (await lock.extend(ttlMs)).release();
  },
}[library];

async function main() {
  for (;;) {
    const asked = now();
    const work = async () => {
      const began = now();
      await pause(20);
      fs.appendFileSync(process.env.HOLDS, `${process.pid} ${asked} ${began} ${now()}\n`);
    };
    await tryLocked(work).catch((error) => console.error(error.message));
    await pause(Math.random() * 50);
  }
}

main();
