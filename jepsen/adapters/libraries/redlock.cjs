#!/usr/bin/env node
// node-redlock 0.x, on one Redis server.
const Redis = require("ioredis");
const Redlock = require("redlock");
const { serve } = require("./lock-adapter.cjs");

// Version 0.2 replaces a retry count of 0 with its default, and takes the options first.
const options = { retryCount: -1 };
const create = (redis) => (Redlock.length === 1 ? new Redlock(options, redis) : new Redlock([redis], options));
const attempt = (start) => new Promise((resolve) => start((error, lock) => resolve(error ? null : lock)));

serve({
  connect: (host, port) => create(new Redis(port, host)),
  acquire: (redlock, { name, ttlMs }) => attempt((done) => redlock.lock(name, ttlMs, done)),
  renew: (lock, ttlMs) => attempt((done) => lock.extend(ttlMs, done)),
  release: (lock) => attempt((done) => lock.unlock(done)),
});
