import assert from "node:assert/strict";
import { test } from "node:test";

import { LockHeldError, LockLostError, type Client } from "palisade-client";
import { FakeCluster, TestNode } from "palisade-client/testing";

/** The code under test. */
const sendInvoices = (client: Client, send: () => unknown) => client.withLock("invoices", { timeout: 0 }, send);

await test("sendInvoices skips a held lock", async () => {
  const cluster = new FakeCluster();
  cluster.hold("invoices");
  const sending = sendInvoices(cluster.client(), () => "sent");
  await assert.rejects(sending, LockHeldError);
});

await test("sendInvoices reports a loss", async () => {
  const cluster = new FakeCluster();
  const sending = sendInvoices(cluster.client(), () => {
    cluster.lose("invoices");
  });
  await assert.rejects(sending, LockLostError);
});

await test("sendInvoices works with a real node", async () => {
  await using node = await TestNode.start();
  assert.equal(await sendInvoices(node.client(), () => "sent"), "sent");
});
