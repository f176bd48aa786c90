// The drains of one host (docs/design/safe-changes.md). Each entry is a Workload's
// `NAMESPACE/NAME`, or WHOLE_HOST.

import type { CatalogEndpoint } from "./session.ts";

export const WHOLE_HOST = "*";

export const isDrainedBy = (drained: readonly string[] | undefined, workload: string): boolean =>
  drained !== undefined && (drained.includes(WHOLE_HOST) || drained.includes(workload));

export const asDrained = <Endpoint extends CatalogEndpoint>(endpoint: Endpoint): Endpoint => ({
  ...endpoint,
  ...(endpoint.isProbed && { isProbed: undefined }),
  ...(endpoint.isUnready ? {} : { isUnready: true, isDrained: true }),
});

export const drainedText = (drained: readonly string[] = []): string =>
  drained.map((entry) => (entry === WHOLE_HOST ? "whole host" : entry)).join(", ") || "no";
