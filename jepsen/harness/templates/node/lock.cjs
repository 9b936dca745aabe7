#!/usr/bin/env node
// Tests a lock library with palisade-jepsen. Replace the calls to redis-semaphore with calls to your library.
const Redis = require("ioredis");
const { Mutex, Semaphore } = require("redis-semaphore");
const { serve } = require("./lock-adapter.cjs");

serve({
  // "wait": acquire can block. "auto-renew": the library keeps a lock alive by itself.
  // "shared": a read lock if `shared` is true. "permits": a semaphore if `limit` is set.
  features: ["wait", "auto-renew", "permits"],
  connect: (host, port) => new Redis(port, host),
  // Returns the acquired lock, or null. `waitMs` can be 0.
  async acquire(client, { name, ttlMs, waitMs, limit }) {
    const options = { lockTimeout: ttlMs, acquireTimeout: waitMs || 20, retryInterval: 50, onLockLost: console.error };
    const lock = limit ? new Semaphore(client, name, limit, options) : new Mutex(client, name, options);
    return (await lock.tryAcquire()) ? lock : null;
  },
  release: (lock) => lock.release(),
  // Optional: whether the library believes that it still holds the lock.
  isHeld: (lock) => lock.isAcquired,
  // Optional: extends the lock. Returns false, or throws, if it could not.
  // renew: (lock, ttlMs) => lock.extend(ttlMs),
});
