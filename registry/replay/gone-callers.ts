// Finds the recorded calls of clients that no longer exist. Agents record them for 35 days.

import type { CallGroup } from "#agent/api/messages/call-record.ts";
import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";

/** A more recent call shows that some process still has the identity. */
const IDLE_MIN_MS = 60_000;

/** True if no Workload, host or trusted pod has the client's identity, and its calls have ended. */
export function isCallerGone(
  { connection: { caller }, calls }: CallGroup,
  { mesh: { trustDomain }, publication: { facts } }: Pick<Candidate, "mesh" | "publication">,
): boolean {
  return (
    caller?.startsWith(`spiffe://${trustDomain}/`) === true &&
    caller !== serverIdentity(trustDomain) &&
    facts.workloadsOf(caller).length === 0 &&
    facts.hostOf(caller) === undefined &&
    !facts.pods.isTrusted(caller) &&
    calls.every(({ idleMs }) => idleMs >= IDLE_MIN_MS)
  );
}
