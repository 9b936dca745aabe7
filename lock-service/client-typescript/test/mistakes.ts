/** Mistakes that the package's declarations must catch. The compiler checks this file, and nothing runs it. */

import { Client } from "palisade-client";

export async function makeMistakes(client: Client): Promise<unknown[]> {
  const work = (): number => 1;
  // @ts-expect-error -- a misspelt option
  new Client("a", { tokn: "a" });
  // @ts-expect-error -- a misspelt option
  await client.lock("a", { timout: 3 });
  // @ts-expect-error -- a misspelt option
  await client.withLock("a", { timout: 3 }, work);
  // @ts-expect-error -- a misspelt option
  await client.lead("a", { timout: 3 }, work);
  // @ts-expect-error -- a misspelt option
  await client.once("a", "v1", { ttl: 9000, retry_failed: true }, work);
  // @ts-expect-error -- an option of `once` alone
  await client.record("a", { retryFailed: true }, work);
  // @ts-expect-error -- a job's lock is exclusive
  await client.once("a", "v1", { shared: true }, work);

  const result = await client.once("a", "v1", work);
  const history = await client.history("a", "v1");
  return [
    result.ran && (result.value satisfies number),
    // @ts-expect-error -- the work may not have run
    result.value as unknown,
    // @ts-expect-error -- the run may have had no attempt
    history.run.state,
    // @ts-expect-error -- the result has the type of the work's result
    (await client.withLock("a", work)) satisfies string,
  ];
}
