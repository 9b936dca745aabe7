// Responds to the requests of the benchmark: see README.md.
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");

async function runCycles(makeCycle, request) {
  let [cycles, holders, mostHolders] = [0, 0, 0];
  async function hold() {
    mostHolders = Math.max(mostHolders, ++holders);
    if (request.hold_ms > 0) await sleep(request.hold_ms);
    holders--;
  }
  const loops = await Promise.all(request.names.map((name, number) => makeCycle({ ...request, name, number, hold })));
  const until = performance.now() + request.ms;
  await Promise.all(loops.map(async (cycle) => {
    do {
      await cycle();
      cycles++;
    } while (performance.now() < until);
  }));
  return { cycles, most_holders: mostHolders };
}

// `open` gets the endpoints, and returns a function that makes the cycle of one task.
exports.serve = async (open) => {
  let makeCycle;
  for await (const line of createInterface({ input: process.stdin })) {
    const request = JSON.parse(line);
    if (request.f === "open") makeCycle = open(request.endpoints);
    const ok = request.f === "open" ? {} : await runCycles(makeCycle, request);
    console.log(JSON.stringify({ id: request.id, ok }));
  }
  process.exit();
};
