// Locks with a client that openapi-typescript generated from /openapi.json. It compiles only if the document has the types that
// these calls need, and runs against the node whose URL is the argument.

import assert from "node:assert/strict";

import createClient from "openapi-fetch";

import type { components, paths } from "./api.js";

type Problem = components["schemas"]["Problem"];

const client = createClient<paths>({ baseUrl: process.argv[2] ?? "http://127.0.0.1:7101" });

const first = await client.POST("/v1/acquire", { body: { lock: "generated", ttl_ms: 15_000 } });
assert(first.data, JSON.stringify(first.error));
const { lease, locks } = first.data;
const token: number | undefined = locks[0]?.token;
assert(token !== undefined);

const second = await client.POST("/v1/acquire", { body: { lock: "generated" } });
const problem: Problem | undefined = second.error;
assert.equal(problem?.code, "lock_held");

const seen = await client.GET("/v1/locks", { params: { query: { name: "generated" } } });
assert(seen.data && "holders" in seen.data);
assert.equal(seen.data.holders[0]?.token, token);

const released = await client.POST("/v1/release", { body: { lease, token } });
assert.equal(released.data?.was_held, true);
