// Chooses how to dial an endpoint that has Istio's proxy instead of an agent: by HBONE, or by a
// sidecar's mTLS (docs/design/sources.md). Discovery states that for a pod. For a ServiceEntry, its
// labels and its DestinationRule decide.

import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { UNIX } from "#agent/base/net/net.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { trustDomainOf } from "#agent/policy/authz/identity-parts.ts";
import type { MeshRoute } from "#agent/policy/clusters.ts";
import type { PeerAuthentications } from "./peer-authentication.ts";
import type { EndpointSource, PortSource, ServiceSource } from "./services.ts";
import type { ClusterPolicy } from "./traffic-policy.ts";

const TUNNEL_LABEL = "networking.istio.io/tunnel";
const TLS_MODE_LABEL = "security.istio.io/tlsMode";

interface Dial {
  readonly service: ServiceSource;
  readonly source: EndpointSource;
  readonly port: PortSource;
  /** The port on which the endpoint listens. */
  readonly target: number;
  readonly policy: ClusterPolicy;
}

interface Mesh {
  readonly trustDomain: string;
  /** The names of the TrustDomains. */
  readonly partners: readonly string[];
  readonly peerAuthentications: PeerAuthentications;
}

/** Undefined: the endpoint is not dialled as a peer of Istio. An error says why it is left out. */
export function istioRoute(dial: Dial, mesh: Mesh): Result<MeshRoute, string> | undefined {
  const transport = transportOf(dial, mesh);
  if (transport === undefined) return undefined;
  const { service, source, port, target } = dial;
  if (port.protocol === "udp") return err("Istio's mTLS does not carry UDP");
  if (source.address.startsWith(UNIX)) return err("Istio's mTLS needs a TCP port");
  if (transport === "hbone" && source.lookup !== undefined)
    return err("HBONE needs an IP address, not a host name");
  const peers = acceptedPeers(dial, mesh);
  if (!peers.ok) return peers;
  const { identity, otherIdentities = [] } = peers.value;
  const [partner, ...others] = [identity, ...otherIdentities].map((id) =>
    mesh.partners.find((name) => name === trustDomainOf(id)),
  );
  if (others.some((other) => other !== partner))
    return err("its identities belong to several trust domains");
  const { tunnelTo: clusterIp, waypoints } = source.istio ?? {};
  const common = {
    ...peers.value,
    ...(partner && { partner }),
    ...(waypoints && {
      waypoints: waypoints.map(({ address, ...account }) => ({
        address,
        port: MESH_PORT,
        identity: spiffeIdOf({ trustDomain: mesh.trustDomain, ...account }),
      })),
    }),
  };
  if (transport === "mtls") {
    const host = source.istio
      ? `${service.name}.${source.istio.namespace}.svc.cluster.local`
      : service.host;
    const serverName = `outbound_.${port.port}_._.${host}`;
    // A ServiceEntry's address may be a gateway that selects the service by this name.
    const shared = source.istio === undefined && ({ isShared: true } as const);
    return ok({ ...common, port: target, serverName, isSidecar: true, ...shared });
  }
  const tunnel = { ...common, port: MESH_PORT, serverName: "" };
  return clusterIp === undefined
    ? ok({ ...tunnel, tunnelTo: hostPort(source.address, target) })
    : ok({ ...tunnel, tunnelTo: hostPort(clusterIp, port.port), isShared: true });
}

function transportOf(
  { service, source, port, target, policy: { tls, peers } }: Dial,
  { peerAuthentications }: Mesh,
): "hbone" | "mtls" | undefined {
  const { hasAgent, istio, labels, namespace } = source;
  // No rule of a client bypasses a waypoint.
  if ((istio?.tunnelTo ?? istio?.waypoints) !== undefined) return istio?.transport;
  if (hasAgent || tls === "disable" || tls === "external") return undefined;
  if (istio !== undefined) return istio.transport;
  if (labels[TUNNEL_LABEL] === "http") return "hbone";
  if (service.isDiscovered) return undefined;
  const hasIdentity =
    source.serviceAccount !== "" || (peers ?? port.certificateNames) !== undefined;
  if (tls === "mutual") return hasIdentity ? "mtls" : undefined;
  // Istio's auto mTLS: https://istio.io/latest/docs/ops/configuration/traffic-management/tls-configuration/#auto-mtls
  if (service.isExternal || labels[TLS_MODE_LABEL] !== "istio") return undefined;
  return peerAuthentications.modeOf(namespace, labels, target) === "disable" ? undefined : "mtls";
}

/** The endpoint's account and its ServiceEntry's names. A DestinationRule's names narrow them. */
function acceptedPeers(
  { port, source, policy }: Dial,
  { trustDomain }: Mesh,
): Result<Pick<MeshRoute, "identity" | "otherIdentities">, string> {
  const { namespace, serviceAccount } = source.istio ?? source;
  const own = serviceAccount === "" ? [] : [spiffeIdOf({ trustDomain, namespace, serviceAccount })];
  const declared = source.istio ? own : [...new Set([...own, ...(port.certificateNames ?? [])])];
  const [identity, ...otherIdentities] =
    declared.length === 0
      ? (policy.peers ?? [])
      : declared.filter((name) => policy.peers?.includes(name) !== false);
  if (identity !== undefined)
    return ok(otherIdentities.length === 0 ? { identity } : { identity, otherIdentities });
  return err(
    declared.length === 0
      ? "mTLS cannot verify its identity without a serviceAccount or subjectAltNames"
      : `the subjectAltNames of its DestinationRule lack ${declared[0]}`,
  );
}

export function hostPort(address: string, port: number): string {
  if (address.startsWith("unix:")) return address;
  return address.includes(":") ? `[${address}]:${port}` : `${address}:${port}`;
}
