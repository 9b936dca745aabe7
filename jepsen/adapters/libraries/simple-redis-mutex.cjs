#!/usr/bin/env node
// simple-redis-mutex. Version 2 removed `fifo`, renamed the other options, and replaced ioredis with node-redis.
const { lock, tryLock } = require("simple-redis-mutex");
const { serve } = require("./lock-adapter.cjs");

const Redis = require(tryLock ? "@redis/client" : "ioredis");
const connect = (host, port) => Redis.createClient({ socket: { host, port } }).on("error", console.error).connect();

serve({
  features: ["wait"],
  connect: tryLock ? connect : (host, port) => new Redis(port, host),
  async acquire(redis, { name, ttlMs, waitMs }) {
    if (tryLock && !waitMs) {
      const [isAcquired, release] = await tryLock(redis, name, { timeout: ttlMs });
      return isAcquired && release;
    }
    const options = tryLock
      ? { timeout: ttlMs, failAfter: waitMs, pollingInterval: 500 }
      : { timeoutMillis: ttlMs, failAfterMillis: waitMs || 250, fifo: true };
    return lock(redis, name, options).catch(() => null);
  },
  release: (release) => release(),
});
