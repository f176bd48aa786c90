// TLS passthrough for local processes. The SNI selects the route, and also the service if the mesh
// does not know the dialled address.
// https://istio.io/latest/docs/reference/config/networking/virtual-service/#TLSRoute
import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination, Stream } from "#agent/base/net/net.ts";
import { readServerName, type SniResult } from "#agent/proxy/connection/server-name.ts";
import {
  type ResolvedDestination,
  refineWildcard,
  resolveDestination,
} from "#agent/proxy/context/destination.ts";
import type { ClientView, MeshView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { countRefused } from "./refused-connection.ts";
import { relayOutboundTcp } from "./tcp.ts";

/** True if the SNI can affect routing. It cannot if the address names an endpoint or a service. */
export function isTls(
  view: MeshView,
  destination: ResolvedDestination,
  { address, port }: OriginalDestination,
): boolean {
  if (destination.is === "service") return destination.port.isTls === true;
  return destination.is === "unknown" && view.isTlsPort(port) && !isVirtual(address);
}

export function relayOutboundTls(
  proxy: ProxyContext,
  client: ClientView,
  destination: ResolvedDestination,
  stream: Stream,
  original: OriginalDestination,
): void {
  const destinationKey = `to ${original.address} ${original.port}`;
  const isNeeded = needsSni(client, destination);
  readServerName(stream, proxy.context, { destinationKey, isNeeded }, (sni, onFirstByte) => {
    const { view = client.mesh } = proxy; // the snapshot may have changed meanwhile
    const now = view === client.mesh ? client : view.clientOf(client);
    const resolved = resolveWithSni(now, sni, original);
    const serverName = sni.is === "hello" ? sni.serverName : undefined;
    if (sni.is === "hello" || !needsSni(now, resolved))
      relayOutboundTcp(proxy, now, resolved, stream, original, { onFirstByte, serverName });
    else {
      const service = resolved.is === "service" ? resolved.service.host : undefined;
      countRefused(proxy, now, resolved, original);
      proxy.refuse(stream, sni.is, { destination: original, identity: now.identity, service });
    }
  });
}

/** True if the connection cannot be routed without an SNI. */
function needsSni(
  { mesh, workload, outboundPolicy }: ClientView,
  destination: ResolvedDestination,
): boolean {
  if (destination.is === "unknown") return outboundPolicy === "registry_only";
  return (
    destination.is === "service" && mesh.tables.tlsRoutesFor(workload, destination.port).length > 0
  );
}

/** Resolves the destination by its address if the mesh knows that, and otherwise by the SNI. */
function resolveWithSni(
  client: ClientView,
  sni: SniResult,
  original: OriginalDestination,
): ResolvedDestination {
  const { mesh: view } = client;
  const destination = resolveDestination(view, original, client);
  const serverName = sni.is === "hello" ? sni.serverName : undefined;
  if (serverName === undefined) return destination;
  if (destination.is === "service")
    return refineWildcard(view, destination, "serviceByServerName", serverName);
  if (destination.is !== "unknown") return destination;
  const at = view.tables.serviceByServerName(serverName, original.port, client);
  const service = at && view.snapshot.services[at.service];
  const port = at && service?.ports[at.portIndex];
  return service === undefined || port === undefined
    ? destination
    : { is: "service", service, port };
}
