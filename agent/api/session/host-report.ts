// An agent's report about itself. The server requests it only while an operator has a view of hosts
// or certificates open (docs/design/safe-changes.md).
import { WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";

export const REPORT_TEXT_CHARS_MAX = 400;
export const REPORT_PROBLEMS_MAX = 8;
/** The host's own certificate, and one for each workload. */
export const REPORT_CERTIFICATES_MAX = WORKLOADS_PER_HOST_MAX + 1;

/** The warnings that an agent pushes to its server. */
export const WARNINGS_MAX = 16;
export const UNREACHABLE_PEERS_MAX = 32;
export const REPORTED_PROBES_MAX = 1_024;
