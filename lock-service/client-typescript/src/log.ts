import { debuglog } from "node:util";

/** Writes a debug message if the environment has NODE_DEBUG=palisade. */
export const log = debuglog("palisade");

/** Emits a warning, also without NODE_DEBUG: for example, when a lock stays held longer than the program expects. */
export function warn(text: string): void {
  process.emitWarning(text, "PalisadeWarning");
}
