// The exception with which the host ends a plug-in's instance. Instrumented code cannot catch it.
import type { PluginFailure } from "#agent/plugin/plugin.ts";

export class Trap extends Error {
  readonly reason: PluginFailure["reason"];

  constructor(reason: PluginFailure["reason"], message: string) {
    super(message);
    this.reason = reason;
  }
}

export const OUT_OF_MEMORY = "the plug-in requested more memory than its module can address";

const descend = (depth: number): number => (depth === 0 ? 0 : descend(depth - 1) + 1);

/**
 * Throws if the thread's stack is nearly full. Call it before a host call changes state that other
 * requests share. After deep recursion in a module, the stack could overflow within that change.
 */
export function requireStack(): void {
  descend(2_000);
}
