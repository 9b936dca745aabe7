// The worker for pg, with the table and the functions of ../postgres.py. Each task has its own connection.
const assert = require("node:assert");
const { Client } = require("pg");
const { serve } = require("./driver.cjs");
const statements = require("./statements.json");

async function connect(url) {
  const connection = new Client(url);
  await connection.connect();
  return connection;
}

serve((url) => {
  const connections = [];
  return async ({ kind, name, names, number, count, hold }) => {
    const connection = await (connections[number] ??= connect(url));
    // A statement with a name is prepared once for each connection.
    async function run(statement, expected, ...values) {
      const { rows } = await connection.query({ name: statement, text: statements[statement], values });
      assert.equal(rows.length, expected, statement);
      return rows[0];
    }
    if (kind !== "lock") return () => run(kind, count, name);
    const [acquire, release] = new Set(names).size < names.length ? ["wait", "hand_off"] : ["acquire", "release"];
    return async () => {
      const { token } = await run(acquire, 1, name);
      await hold();
      await run(release, 1, name, token);
    };
  };
});
