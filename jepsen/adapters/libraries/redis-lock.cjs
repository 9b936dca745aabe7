#!/usr/bin/env node
// npm's redis-lock 0.0.x.
const Redis = require("ioredis");
const redisLock = require("redis-lock");
const { serve } = require("./lock-adapter.cjs");

serve({
  features: ["wait"],
  connect: (host, port) => new Redis(port, host),
  acquire: (redis, { name, ttlMs, waitMs }) =>
    new Promise((resolve) => {
      // The library retries for ever. Each attempt starts with SETNX, so stop it there.
      const deadline = Date.now() + waitMs;
      let attempts = 0;
      const setnx = (...args) => (attempts++ && Date.now() >= deadline ? resolve(null) : redis.setnx(...args));
      const [get, getset, del] = ["get", "getset", "del"].map((command) => redis[command].bind(redis));
      redisLock({ setnx, get, getset, del })(name, ttlMs, resolve);
    }),
  release: (unlock) => new Promise((resolve, reject) => unlock((error) => (error ? reject(error) : resolve()))),
});
