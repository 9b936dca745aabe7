// Takes locks with ioredis, as lines of JSON say: see jepsen/harness/src/clients/README.md.
const { randomUUID } = require("node:crypto");
const { createInterface } = require("node:readline");
const Redis = require("ioredis");

let client;

async function countCycles(workers, ms) {
  const until = performance.now() + ms;
  let cycles = 0;
  async function work(name) {
    while (performance.now() < until) {
      const secret = randomUUID();
      if ((await client.set(name, secret, "PX", 15_000, "NX")) !== "OK") throw new Error(`${name} is taken`);
      await client.release(name, secret);
      cycles++;
    }
  }
  await Promise.all(Array.from({ length: workers }, (_, number) => work(`cycles/${number}`)));
  return { cycles };
}

createInterface({ input: process.stdin }).on("line", async (line) => {
  const request = JSON.parse(line);
  let result = {};
  if (request.f === "open") {
    client = new Redis(request.endpoints);
    const release = 'local isMine = ARGV[1] == redis.call("get", KEYS[1]) return isMine and redis.call("del", KEYS[1]) or 0';
    client.defineCommand("release", { numberOfKeys: 1, lua: release });
  } else {
    result = await countCycles(request.workers, request.ms);
  }
  console.log(JSON.stringify({ id: request.id, ok: result }));
}).on("close", () => client.disconnect());
