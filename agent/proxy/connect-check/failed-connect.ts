// Reports a connect() that failed because no endpoint of a service listens (docs/design/redirect.md). The agent
// accepts no connection in that case. Without this report, the client's edge in the graph would
// appear idle instead of failing.

import { recordedCall } from "#agent/contracts/logs/logged-call.ts";
import type { ConnectResult, PendingConnect } from "#agent/contracts/mesh/pending-connect.ts";
import { ConnectionFamily, UNKNOWN_PARTY } from "#agent/observe/metrics/request-metrics.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { resolveDestination, serviceOf } from "#agent/proxy/context/destination.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";

const FLAGS = "UF";

type UidOf = (user: string) => number | undefined;

const uids = new WeakMap<Snapshot, readonly (number | undefined)[]>();

/**
 * Returns the uid of each workload, in snapshot order. Cached per snapshot, because `uidOf` reads a
 * file.
 */
function uidsOf(snapshot: Snapshot, uidOf: UidOf): readonly (number | undefined)[] {
  const known =
    uids.get(snapshot) ??
    snapshot.workloads.map(({ selector }) => {
      if (selector.is === "user") return uidOf(selector.user);
      return selector.is === "uid" ? selector.uid : undefined;
    });
  uids.set(snapshot, known);
  return known;
}

/**
 * Counts a TCP connection that never opened, even for an HTTP service, and adds it to the flight
 * recorder. The held packet identifies only a user, so a client that no user selector matches is
 * attributed to its host.
 */
export function reportFailedConnect(
  { view, deps }: ProxyContext,
  { to, isLocal, uid }: PendingConnect,
  result: Exclude<ConnectResult, "up">,
  uidOf: UidOf,
): void {
  // A remote client that connects to a local app is not a program of this host.
  if (view === undefined || (!isLocal && view.ownPortAt(to) !== undefined)) return;
  const at = uid === undefined ? -1 : uidsOf(view.snapshot, uidOf).indexOf(uid);
  const client = view.client(at < 0 ? undefined : at);
  const service = serviceOf(view, resolveDestination(view, to, client));
  if (service === undefined) return;
  const family = new ConnectionFamily(deps.metrics, {
    reporter: "source",
    source: client.party,
    destination: UNKNOWN_PARTY,
    service,
    security: "unknown",
  });
  family.failed({ reason: "no_listener", subject: `${to.port}`, error: result });
  family.closed(FLAGS);
  const record = {
    start_time: new Date(deps.clock.wallMs()).toISOString(),
    protocol: "TCP",
    response_flags: FLAGS,
    duration: 0,
    upstream_transport_failure_reason: `no endpoint listens on port ${to.port}: ${result}`,
  };
  deps.accessLog.recorder?.record(recordedCall(family.traffic, true, record));
}
