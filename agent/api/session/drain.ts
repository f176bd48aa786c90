// The drains of one host (ADR 163). Each entry is a Workload's `NAMESPACE/NAME`, or WHOLE_HOST.

export const WHOLE_HOST = "*";
/** A drained workload still counts as called for this long after a request or a new connection. */
export const QUIET_MS = 2_000;

export const isDrainedBy = (drained: readonly string[] | undefined, workload: string): boolean =>
  drained !== undefined && (drained.includes(WHOLE_HOST) || drained.includes(workload));

export const drainedText = (drained: readonly string[] = []): string =>
  drained.map((entry) => (entry === WHOLE_HOST ? "whole host" : entry)).join(", ");
