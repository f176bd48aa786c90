// Classifies an edge's sums as evidence for the model of health.

import type { EdgeProtocol } from "#agent/api/session/edges.ts";
import { remainder, weighCalls } from "#agent/contracts/health/call-outcome.ts";
import { NO_OUTCOMES, type Outcomes } from "#registry/traffic/outages/outage-history.ts";
import { countDenials, FIELD, requestCounts } from "./edge-record.ts";

const at = (sum: Float64Array, name: keyof typeof FIELD): number => sum[FIELD[name]] ?? 0;

/** The server's replies. A stream and UDP have no count of them, so all their bytes count as one. */
export function replyOutcomes(sum: Float64Array, protocol: EdgeProtocol): Outcomes {
  if (protocol === "http") return requestOutcomes(sum);
  const succeeded = at(sum, "responses") || Number(at(sum, "sentBytes") > 0);
  // A TCP request without a reply may be a blocking read, unless the client keeps reconnecting.
  const hasRequests = at(sum, "receivedBytes") > 0 && (protocol === "udp" || at(sum, "opened") > 1);
  const isSilent = hasRequests && succeeded === 0;
  // A denied connection closes without a reply too.
  if (isSilent && at(sum, "denied") > at(sum, "opened") / 2)
    return { ...NO_OUTCOMES, denied: at(sum, "denied") };
  return { ...NO_OUTCOMES, succeeded, unanswered: at(sum, "stalls") + Number(isSilent) };
}

function requestOutcomes(sum: Float64Array): Outcomes {
  const { success, harm } = weighCalls(requestCounts(sum), "status");
  return {
    ...NO_OUTCOMES,
    succeeded: success,
    failed: harm,
    denied: countDenials(sum),
    limited: at(sum, "limited"),
    rejected: at(sum, "rejected"),
    unanswered: at(sum, "unanswered"),
  };
}

/** New connections. A later reset or idle timeout is the usual end of some, and does not count. */
export function connectionOutcomes(sum: Float64Array): Outcomes {
  const failed = at(sum, "failedDials");
  const denied = at(sum, "requests") > 0 ? 0 : at(sum, "denied");
  return {
    ...NO_OUTCOMES,
    succeeded: remainder(at(sum, "opened"), failed + denied),
    failed,
    denied,
  };
}

/** Adds the failed handshakes that are not among the failures. A scanner causes them, and so does a wrong certificate. */
export const withHandshakes = (outcomes: Outcomes, sum: Float64Array): Outcomes => ({
  ...outcomes,
  rejected: outcomes.rejected + remainder(at(sum, "failedHandshakes"), outcomes.failed),
});

/** `sum` may mix protocols. A connection is a success, unless its client sent bytes and got none. */
export const hasSuccess = (sum: Float64Array): boolean =>
  requestOutcomes(sum).succeeded > 0 ||
  replyOutcomes(sum, "tcp").succeeded > 0 ||
  (connectionOutcomes(sum).succeeded > 0 && at(sum, "receivedBytes") === 0);
