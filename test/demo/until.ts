// The demo's `until`, with a test's allowance for a busy machine.
import { until as untilDeadline } from "#cli/demo/lab/until.ts";
import { PATIENCE } from "#test/support/base/patience.ts";

export const until: typeof untilDeadline = (description, withinMs, ...rest) =>
  untilDeadline(description, withinMs * PATIENCE, ...rest);
