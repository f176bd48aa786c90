// Reports a connect() that failed because no endpoint of a service listens (record 50).
// The agent accepts no connection then, so without this report the caller's edge would turn idle and never red.

import { recordedCall } from "../../base/format/logged-call.ts";
import type { ConnectResult, PendingConnect } from "../../base/net/pending-connect.ts";
import { ConnectionFamily, UNKNOWN_PARTY } from "../../observe/metrics/request-metrics.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import { resolveDestination, serviceOf } from "../context/destination.ts";
import type { ProxyContext } from "../context/proxy-context.ts";

const FLAGS = "UF";

type UidOf = (user: string) => number | undefined;

const uids = new WeakMap<Snapshot, readonly (number | undefined)[]>();

/** In the order of the workloads. `uidOf` reads a file, so each snapshot asks it once. */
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

/** Counts a TCP connection that never opened, also for an HTTP service, and gives it to the flight recorder.
 *  The held packet names only a user. So a caller that no user selects counts as its host. */
export function reportFailedConnect(
  { view, deps }: ProxyContext,
  { to, isLocal, uid }: PendingConnect,
  result: Exclude<ConnectResult, "up">,
  uidOf: UidOf,
): void {
  // A caller from outside to an app of this host is no program of this host.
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
