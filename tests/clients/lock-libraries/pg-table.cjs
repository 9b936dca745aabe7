// Acquires rows of a table of leases with pg, as lines of JSON say: see jepsen/harness/src/clients/README.md.
// tests/benchmarks/peers/postgres.py creates the table.
const { createInterface } = require("node:readline");
const { Client } = require("pg");

// A statement with a name is prepared once for each connection.
const ACQUIRE = {
  name: "acquire",
  text: "UPDATE locks SET token = token + 1, expires = now() + interval '15 s' WHERE name = $1 AND expires < now() RETURNING token",
};
const RELEASE = { name: "release", text: "UPDATE locks SET expires = '-infinity' WHERE name = $1 AND token = $2" };

let url;
const connections = [];

async function countCycles(workers, ms) {
  while (connections.length < workers) {
    connections.push(new Client(url));
    await connections.at(-1).connect();
  }
  const until = performance.now() + ms;
  let cycles = 0;
  async function work(connection, name) {
    while (performance.now() < until) {
      const { rows } = await connection.query({ ...ACQUIRE, values: [name] });
      if (rows.length !== 1) throw new Error(`${name} is taken`);
      const { rowCount } = await connection.query({ ...RELEASE, values: [name, rows[0].token] });
      if (rowCount !== 1) throw new Error(`${name} was lost`);
      cycles++;
    }
  }
  await Promise.all(connections.slice(0, workers).map((connection, number) => work(connection, String(number))));
  return { cycles };
}

createInterface({ input: process.stdin }).on("line", async (line) => {
  const request = JSON.parse(line);
  let result = {};
  if (request.f === "open") url = request.endpoints;
  else result = await countCycles(request.workers, request.ms);
  console.log(JSON.stringify({ id: request.id, ok: result }));
}).on("close", () => connections.forEach((connection) => connection.end()));
