// Counts the statuses that a service declares as expected among the successes of its edges. Pure.

import type { TrafficCounts } from "#agent/api/messages/edge-report.ts";
import { CLIENT_CLOSED } from "#agent/api/schema/expected-statuses.ts";
import { classifyCall } from "#agent/contracts/health/call-outcome.ts";

export function withoutExpected<Sample extends TrafficCounts>(
  sample: Sample,
  expected: ReadonlySet<number> | undefined,
): Sample {
  if (expected === undefined) return sample;
  const counts: Partial<Record<string, number>> = {};
  const failedResponses = sample.failedResponses.flatMap((response) => {
    const { status, flags, count } = response;
    const outcome = classifyCall(status, flags);
    const isOfApp = outcome === "unanswered" || flags === "-" || flags === "DI";
    if (outcome === "succeeded" || !isOfApp || !expected.has(status || CLIENT_CLOSED))
      return response;
    // An agent's own reply has the same status, and not always a flag.
    const faults = (sample.faults ?? []).filter((fault) => fault.outcome === outcome);
    const ofAgents = faults.reduce((sum, fault) => sum + fault.count, 0);
    const before = counts[outcome] ?? sample[outcome] ?? 0;
    const removed = Math.max(0, Math.min(count, before - ofAgents));
    counts[outcome] = before - removed;
    return removed < count ? { ...response, count: count - removed } : [];
  });
  const failed = counts["failed"] ?? sample.failed ?? 0;
  const pathFailures = Math.min(sample.pathFailures ?? 0, failed);
  return { ...sample, ...counts, failedResponses, pathFailures };
}
