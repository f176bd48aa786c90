// Restores a relay that comes from another process or thread. It is authorized again under the
// current snapshot before any byte moves.

import { IGNORE, type OriginalDestination, type Stream } from "#agent/base/net/net.ts";
import type { MovedRelay } from "#agent/contracts/mesh/relay-state.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import type { Share } from "#agent/proxy/connection/caller-shares.ts";
import { callerOfPeer, callerOfProgram, externalCaller } from "#agent/proxy/connection/callers.ts";
import { Relay, type RestoredRelay } from "#agent/proxy/connection/relay.ts";
import {
  callerOf,
  type Inbound,
  type InboundFacts,
  restoreInbound,
} from "#agent/proxy/context/arrival.ts";
import {
  type GatewayFacts,
  inboundOf,
  restoreGatewayListener,
} from "#agent/proxy/context/gateway-listener.ts";
import type { ClientView, MeshView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { assignToCaller, assignToClient } from "#agent/proxy/context/stream-groups.ts";
import { InboundFilters } from "#agent/proxy/filters/inbound-filters.ts";
import { isAllowedAt } from "#agent/proxy/gateway/tcp.ts";
import { viewOf } from "#agent/proxy/http/request/head-view.ts";
import type { TunnelFacts } from "#agent/proxy/http/tunnel.ts";
import {
  type InboundTcpFacts,
  recordLostInboundTcp,
  restoreInboundTcp,
} from "#agent/proxy/inbound/tcp.ts";
import { isTunnelAllowed, type OutboundTunnelFacts } from "#agent/proxy/outbound/outbound.ts";
import {
  type OutboundTcpFacts,
  recordLostOutboundTcp,
  restoreOutboundTcp,
} from "#agent/proxy/outbound/tcp.ts";

/** Exactly one field is set. See RequestHandler.tunnelFacts(). */
export interface TunnelRole {
  readonly outbound?: OutboundTunnelFacts;
  readonly inbound?: InboundFacts;
  readonly gateway?: GatewayFacts;
}
export type Facts = InboundTcpFacts | OutboundTcpFacts | TunnelFacts<TunnelRole>;

/** A label of ironmesh_connections_lost_total. */
export type RestoreFailure = "denied" | "overflow";

/**
 * Returns undefined on success. Otherwise returns the reason, and the caller must reset the
 * streams.
 */
export function restoreRelay(
  proxy: ProxyContext,
  restored: RestoredRelay,
): RestoreFailure | undefined {
  const { view, context } = proxy;
  const facts = restored.moved.facts as Facts;
  if (view === undefined) return "denied";
  if (!context.claimCapacity(shareOf(proxy, view, facts, restored.down))) return "overflow";
  trackClient(proxy, view, facts, restored.down);
  const { scheduler } = proxy.deps;
  const previous = scheduler.current;
  assignRestored(proxy, view, facts, restored);
  const failure = restoreBy(proxy, view, facts, restored);
  scheduler.enter(previous);
  context.dropClaim();
  return failure;
}

/**
 * Logs a parked relay that was lost. Without this, a peer could keep a connection out of the access
 * log by pausing it for ever. Tunnels were already logged with their 101.
 */
export function recordLostRelay(proxy: ProxyContext, moved: MovedRelay): void {
  const { view } = proxy;
  const facts = moved.facts as Facts;
  if (view === undefined || facts.is === "tunnel") return;
  const down = closedStreamOf(moved);
  if (facts.is === "outbound") {
    recordLostOutboundTcp(proxy, view.clientOf(facts.client), facts, { moved, down });
    return;
  }
  const inbound = restoreInbound(view, facts);
  if (inbound !== undefined)
    recordLostInboundTcp(proxy, inbound, facts, callerOf(facts.arrival, down), { moved, down });
}

const closedStreamOf = ({ down: { end } }: MovedRelay): Stream => ({
  handler: IGNORE,
  isOpen: false,
  peerAddress: end.peerAddress,
  peerPort: end.peerPort,
  mesh: end.is === "link" ? end.peer : undefined,
  write: () => 0,
  pause() {},
  resume() {},
  endWrite() {},
  close() {},
  reset() {},
});

function shareOf(
  { context: { shares } }: ProxyContext,
  view: MeshView,
  facts: Facts,
  down: Stream,
): Share {
  const client = localClientOf(facts);
  if (client !== undefined) return callerOfProgram(shares, view.clientOf(client));
  return down.mesh === undefined
    ? externalCaller(shares, down)
    : callerOfPeer(shares, down.mesh, down);
}

/** Undefined for an inbound connection, and at a gateway. */
function localClientOf(facts: Facts): OutboundTcpFacts["client"] | undefined {
  if (facts.is === "tunnel") return facts.role.outbound?.client;
  return facts.is === "outbound" && facts.gateway === undefined ? facts.client : undefined;
}

function trackClient(
  { clientChanges }: ProxyContext,
  view: MeshView,
  facts: Facts,
  down: Stream,
): void {
  const from = { address: down.peerAddress, port: down.peerPort };
  const track = (client: ClientView, to: OriginalDestination): void =>
    clientChanges.track(down, client, {
      from,
      to,
      is: view.isOwnAddress(from.address) ? "tcp" : "container",
    });
  const role = facts.is === "tunnel" ? (facts.role.outbound ?? facts.role.inbound) : facts;
  if (role === undefined) return;
  if ("client" in role) {
    if (localClientOf(facts) !== undefined) track(view.clientOf(role.client), role.original);
  } else if (role.arrival.is === "plain" && role.arrival.caller !== undefined) {
    const { caller } = role.arrival;
    const at = view.snapshot.workloads.findIndex(({ identity }) => identity === caller);
    track(view.client(at < 0 ? undefined : at), role.arrival);
  }
}

function assignRestored(
  proxy: ProxyContext,
  view: MeshView,
  facts: Facts,
  { down, up }: RestoredRelay,
): void {
  const { inbound, outbound, gateway }: TunnelRole =
    facts.is === "tunnel" ? facts.role : facts.is === "inbound" ? { inbound: facts } : {};
  const client =
    (facts.is === "outbound" ? view.clientOf(facts.client) : undefined) ??
    (outbound && view.clientOf(outbound.client)) ??
    (gateway && restoreGatewayListener(view, gateway)?.client);
  const workload = inbound && restoreInbound(view, inbound)?.workload;
  if (client === undefined) assignToCaller(proxy, down, workload, down.mesh?.identity);
  else assignToClient(proxy, down, client);
  up.setGroup?.(proxy.deps.scheduler.current); // a download may never write to it
}

function restoreBy(
  proxy: ProxyContext,
  view: MeshView,
  facts: Facts,
  restored: RestoredRelay,
): RestoreFailure | undefined {
  const { down } = restored;
  if (facts.is === "tunnel") return restoreTunnel(proxy, facts, restored);
  if (facts.is === "inbound") {
    const inbound = restoreInbound(view, facts);
    if (inbound === undefined || !proxy.localCallers.admit(down, facts.arrival)) return "denied";
    return restoreInboundTcp(proxy, inbound, facts, callerOf(facts.arrival, down), restored);
  }
  const { gateway } = facts;
  const isAllowed =
    gateway &&
    ((): boolean => {
      const listener = proxy.view && restoreGatewayListener(proxy.view, gateway);
      return isAllowedAt(proxy, listener, clientAt(gateway, down), false);
    });
  const client = view.clientOf(facts.client);
  return restoreOutboundTcp(proxy, client, facts, restored, isAllowed);
}

const clientAt = ({ clientInfo }: GatewayFacts, { peerAddress }: Stream): Caller => ({
  identity: clientInfo.member,
  address: peerAddress,
});

function restoreTunnel(
  proxy: ProxyContext,
  facts: TunnelFacts<TunnelRole>,
  restored: RestoredRelay,
): RestoreFailure | undefined {
  const { down } = restored;
  const { inbound, outbound, gateway } = facts.role;
  const request = viewOf(facts.request);
  const admits = (port: Inbound | undefined, caller: Caller): boolean =>
    port !== undefined && new InboundFilters(proxy, port, caller).reauthorize(request);
  const isAllowed = (): boolean => {
    const { view } = proxy;
    if (inbound !== undefined)
      return admits(view && restoreInbound(view, inbound), callerOf(inbound.arrival, down));
    if (gateway === undefined)
      return (
        view !== undefined && outbound !== undefined && isTunnelAllowed(view, outbound, request)
      );
    const listener = view && restoreGatewayListener(view, gateway);
    return admits(listener && inboundOf(listener), clientAt(gateway, down));
  };
  if (!isAllowed() || !proxy.localCallers.admit(down, inbound?.arrival)) return "denied";
  const canExpire = request.user?.session !== undefined;
  const hooks = { ended() {}, reauthorize: isAllowed, canExpire, facts: () => facts };
  new Relay(down, proxy.context, hooks).restore(restored);
  return undefined;
}
