// Relays a local program's connection to a dynamic port of a workload on another host.

import type { OriginalDestination, Stream } from "#agent/base/net/net.ts";
import { dynamicServiceOf, dynamicTarget } from "#agent/policy/lookup/dynamic-names.ts";
import type { DynamicPeer } from "#agent/policy/snapshot.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { Target } from "#agent/proxy/upstream/http-upstream.ts";
import { ALPN_OPAQUE } from "#agent/proxy/upstream/mesh-alpn.ts";
import { passThroughView, unknownEndpointAt } from "#agent/proxy/upstream/pass-through.ts";
import { startRelay } from "./tcp.ts";

export function relayToDynamicPort(
  proxy: ProxyContext,
  client: ClientView,
  peer: DynamicPeer,
  stream: Stream,
  original: OriginalDestination,
): void {
  const { workload, namespace, identity } = peer;
  const service = dynamicServiceOf(workload, namespace);
  const name = `outbound|${original.port}||${service.host}`;
  const cluster = proxy.clusters.get(client.identity, `${name} ${peer.address} ${identity}`, () => {
    const dial = dynamicTarget(peer, original.port, client.identity, ALPN_OPAQUE);
    const mesh = { port: dial.port, serverName: dial.serverName, identity };
    const endpoint = { ...unknownEndpointAt(original), workload, namespace, mesh };
    const targets = [new Target(endpoint, dial, dial)];
    return { ...passThroughView(original), name, service, targets };
  });
  const reauthorize = scopeCheck(proxy, client, peer);
  const plan = { cluster, pinned: cluster.target(0), route: "direct" };
  startRelay(proxy, client, reauthorize() ? plan : undefined, stream, original, { reauthorize });
}

/** A Sidecar's scope lists only services, so a client that is confined to it reaches just its own account. */
const scopeCheck =
  (proxy: ProxyContext, { outboundPort, identity }: ClientView, peer: DynamicPeer) =>
  (): boolean => {
    const now = proxy.view?.clientOf({ outboundPort, identity });
    return now?.outboundPolicy !== "registry_only" || !now.isLimited || identity === peer.identity;
  };
