// Chooses the scheduling group that pays for an accepted connection (agent/base/scheduling-group.ts).

import { networkOf } from "#agent/base/net/ip-text.ts";
import { assignGroup, type Stream } from "#agent/base/net/net.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { ALPN_CONNECT_CHECK } from "#agent/proxy/upstream/mesh-alpn.ts";
import { type Arrival, callerOf, type Inbound } from "./arrival.ts";
import type { ClientView } from "./mesh-view.ts";
import type { ProxyContext } from "./proxy-context.ts";

type Proxy = Pick<ProxyContext, "deps">;

/** Undefined for a process outside any workload. */
export const workloadOf = ({ mesh, workload }: ClientView): LocalWorkload | undefined =>
  workload === undefined ? undefined : mesh.snapshot.workloads[workload];

/** For a connection of a local program. */
export function assignToClient({ deps }: Proxy, stream: Stream, client: ClientView): void {
  assignGroup(stream, deps.scheduler.groupOf(workloadOf(client)), deps.scheduler);
}

/** For a connection to a workload or a gateway. `identity` is the caller's. */
export function assignToCaller(
  { deps: { scheduler } }: Proxy,
  stream: Stream,
  workload: LocalWorkload | undefined,
  identity: string | undefined,
): void {
  const peer = scheduler.groupOf(workload).child(identity ?? "");
  const group = identity === undefined ? peer.child(networkOf(stream.peerAddress)) : peer;
  assignGroup(stream, group, scheduler);
}

/** A connect check has its host's identity, which must not count as a second peer. */
export function assignInbound(
  proxy: Proxy,
  stream: Stream,
  inbound: Inbound,
  arrival: Arrival,
): void {
  const isCheck = stream.mesh?.alpn === ALPN_CONNECT_CHECK;
  assignToCaller(
    proxy,
    stream,
    inbound.workload,
    isCheck ? "" : callerOf(arrival, stream).identity,
  );
}

/** For a gateway's connection, once it is routed. It stays with that service until its next route. */
export function assignToService(
  { deps }: Proxy,
  stream: Stream,
  gateway: SchedulingGroup,
  { service, client }: { readonly service: string; readonly client: string },
): void {
  assignGroup(stream, gateway.child(service).child(client), deps.scheduler);
}
