// Separate from the filter, because the chain loads that only for a workload that needs it.
import type { LocalWorkload } from "#agent/policy/local-workload.ts";

/** True if an access log format of the workload reads metadata. */
export const logsMetadata = ({ telemetry }: LocalWorkload): boolean =>
  /%(?:DYNAMIC_METADATA|FILTER_STATE)\(/.test(JSON.stringify(telemetry?.accessLogs ?? ""));
