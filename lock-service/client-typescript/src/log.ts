import { debuglog } from "node:util";

/** Shown if the environment has NODE_DEBUG=palisade. */
export const log = debuglog("palisade");

/** Always shown, because others must wait for a lock longer than the program expects. */
export function warn(text: string): void {
  process.emitWarning(text, "PalisadeWarning");
}
