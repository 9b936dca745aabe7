// The worker for Palisade's TypeScript client, which must be built.
const assert = require("node:assert");
const { randomUUID } = require("node:crypto");
const { Client } = require("../../../../lock-service/client-typescript");
const { serve } = require("./driver.cjs");

serve((endpoints) => {
  const client = new Client(endpoints);
  return ({ kind, name, count, hold }) => ({
    lock: () => client.withLock(name, hold),
    semaphore: () => client.withLock(name, { permits: 1, limit: count }, hold),
    once: async () => assert((await client.once(name, randomUUID(), hold)).ran),
    read: async () => assert.equal((await client.holders(name)).length, count),
  })[kind];
});
