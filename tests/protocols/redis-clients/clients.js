// redlock, ioredis with a script of its own, and node-redis: node clients.js HOST PORT PROCESS-OF-A-NODE
const assert = require("assert");
const Redis = require("ioredis");
const Redlock = require("redlock");
const { createClient } = require("redis");

const [host, port, node] = process.argv.slice(2);
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function main() {
  const client = new Redis({ host, port });
  const other = new Redis({ host, port });

  // One server, not three: all nodes answer for the same locks.
  const redlock = new Redlock([client], { retryCount: 0 });
  const patient = new Redlock([other], { retryCount: 50, retryDelay: 100 });
  let lock = await redlock.lock("redlock", 30000);
  await assert.rejects(redlock.lock("redlock", 30000), Redlock.LockError);

  client.defineCommand("unlock", {
    numberOfKeys: 1,
    lua: `local isMine = ARGV[1] == redis.call("get", KEYS[1]) return isMine and redis.call("del", KEYS[1]) or 0`,
  });
  assert.equal(await client.set("ioredis", "mine", "PX", 30000, "NX"), "OK");
  assert.equal(await other.set("ioredis", "yours", "PX", 30000, "NX"), null);

  process.kill(Number(node), "SIGKILL");

  lock = await lock.extend(20000);
  const next = patient.lock(["redlock", "another"], 1000);
  await lock.unlock();
  const both = await next;
  await assert.rejects(redlock.lock("another", 1000), Redlock.LockError);
  while ((await client.exists("redlock", "another")) > 0) await pause(50);
  await assert.rejects(both.unlock());

  assert.equal(await client.unlock("ioredis", "yours"), 0);
  assert.equal(await client.unlock("ioredis", "mine"), 1);
  assert.equal(await client.get("ioredis"), null);
  await assert.rejects(client.lpush("list", 1), /lock service/);

  // Commands that are sent together, and a transaction that fails because the lock has changed.
  assert.deepEqual(await client.multi().set("ioredis", "mine", "PX", 30000, "NX").pttl("missing").exec(), [
    [null, "OK"],
    [null, -2],
  ]);
  for (const RESP of [2, 3]) {
    const redis = createClient({ RESP, socket: { host, port: Number(port) } });
    await redis.connect();
    await redis.watch("ioredis");
    assert.equal(await redis.get("ioredis"), "mine");
    await client.pexpire("ioredis", 20000 + RESP);
    await assert.rejects(redis.multi().del("ioredis").exec(), /watched keys/);
    assert.deepEqual(await redis.multi().get("ioredis").exists("ioredis").exec(), ["mine", 1]);
    redis.destroy();
  }
  assert.equal(await client.del("ioredis"), 1);
  client.disconnect();
  other.disconnect();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
