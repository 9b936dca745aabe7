import { debuglog, inspect } from "node:util";

/** Writes a debug message if the environment has NODE_DEBUG=palisade. */
export const log = debuglog("palisade");

/** Emits a warning, also without NODE_DEBUG: for example, when a lock stays held longer than the program expects. */
export function warn(text: string): void {
  process.emitWarning(text, "PalisadeWarning");
}

/** Calls `work` at once. If it throws, now or later, that is only a warning. */
export async function callSafely(name: string, work: () => unknown): Promise<void> {
  try {
    await work();
  } catch (error) {
    warn(`${name} failed: ${error instanceof Error ? String(error) : inspect(error)}`);
  }
}
