// An agent's report about itself. The server requests it only while an operator has a view of hosts
// or certificates open (docs/design/safe-changes.md).

export const REPORT_TEXT_CHARS_MAX = 400;
export const REPORT_PROBLEMS_MAX = 8;
/** The host's own certificate, and one for each workload. */
export const REPORT_CERTIFICATES_MAX = 100;

/** A host has fewer workloads than this. */
export const TASK_PROBLEMS_MAX = 100;

/** The warnings that an agent pushes to its server. */
export const WARNINGS_MAX = 16;
