import { sleep } from "./clock.js";
import type { Cluster } from "./cluster.js";
import { PalisadeError, RefusedError } from "./errors.js";
import type { Holder } from "./types.js";
import { callSafely, warn } from "./log.js";
import { watch } from "./watch.js";

/**
 * Calls `onLeader` whenever another process becomes the leader, or nobody leads any more. Runs until `signal` is
 * aborted. A leader whose lease is in `ownLeaseIds` is this process, and is not reported.
 */
export async function reportLeaders(
  cluster: Cluster,
  name: string,
  ownLeaseIds: ReadonlySet<string>,
  onLeader: (leader: Holder | undefined) => unknown,
  signal: AbortSignal,
): Promise<void> {
  let token: number | undefined;
  const checkLeader = async (): Promise<string> => {
    const reply = await cluster.call(`/v1/locks?${new URLSearchParams({ name }).toString()}`, undefined);
    const [leader] = reply["holders"] as Holder[];
    if (leader?.token !== token && !signal.aborted) {
      token = leader?.token;
      if (!leader || !ownLeaseIds.has(leader["lease_id"] as string))
        void callSafely("onLeader", () => onLeader(leader));
    }
    return reply["position"] as string;
  };
  for (;;) {
    try {
      const query = new URLSearchParams({ lock: name, after: await checkLeader() });
      for await (const event of watch(cluster, query, signal)) if (event.type !== "queued") await checkLeader();
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof PalisadeError)) throw error;
      if (error instanceof RefusedError && error.code !== "position_gone") {
        warn(`cannot determine the leader of ${name}: ${error.message}`);
        return;
      }
      await sleep(Math.random() * 1000);
    }
  }
}
