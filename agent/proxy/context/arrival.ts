// Resolves an inbound connection: how it arrived, its target workload port, the client's identity,
// and how to dial the app.

import { addressText } from "#agent/base/net/address-text.ts";
import { isIpv6Text, isLinkLocal, isLoopback } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination, PlainTarget, Stream } from "#agent/base/net/net.ts";
import { partnerNamespace } from "#agent/contracts/mesh/partner-namespace.ts";
import type { Denial } from "#agent/observe/logs/denial-log.ts";
import { type Party, type Traffic, UNKNOWN_PARTY } from "#agent/observe/metrics/request-metrics.ts";
import { isOpen } from "#agent/policy/authorization-rules.ts";
import type { ReachedPort } from "#agent/policy/authz/attributes.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { foreignDomainOf } from "#agent/policy/authz/identity-parts.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import { isStrictByAddress } from "#agent/policy/local-workload.ts";
import { dynamicServiceOf } from "#agent/policy/lookup/dynamic-names.ts";
import type { InboundAt } from "#agent/policy/lookup/tables.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import type { Peers } from "#agent/proxy/http/request/access-record.ts";
import { ALPN_HTTP, ALPN_HTTP2_APP } from "#agent/proxy/upstream/mesh-alpn.ts";
import { type MeshView, partyOf } from "./mesh-view.ts";

/** How a connection arrived. Holds enough to look up its target again after a snapshot change. */
export type Arrival =
  /** `at` is the local address that was dialled, or undefined if unknown. */
  | {
      readonly is: "mesh";
      readonly serverName: string;
      readonly alpn: string;
      readonly at: string | undefined;
    }
  /**
   * An authenticated HBONE tunnel to an address, or a sidecar's mTLS to an app's port. It may reach
   * only ports of the identity `as`.
   */
  | {
      readonly is: "tunnel" | "sidecar";
      readonly address: string;
      readonly port: number;
      readonly as: string | undefined;
      /** Set if the client is a partner's app. The port must be exported to that partner. */
      readonly partner?: string | undefined;
    }
  /**
   * `caller` is an identity that this host vouches for itself, such as that of a local container.
   */
  | ({
      readonly is: "plain";
      readonly caller?: string;
      /** firewalld accepts all translated connections, so it has not judged a container's. */
      readonly isFromContainer?: boolean;
      /** For a dynamic port: `NAMESPACE/NAME` of the workload that listened on it at the arrival. */
      readonly dynamicOwner?: string | undefined;
      /**
       * Set if the agent terminated TLS. `certificate` is an element of x-forwarded-client-cert.
       */
      readonly tls?: {
        readonly serverName: string | undefined;
        readonly certificate: string | undefined;
      };
    } & OriginalDestination);

/** A key that is equal for arrivals that reach the same port in the same way. */
export const arrivalKey = (arrival: Arrival): string =>
  arrival.is === "mesh"
    ? `mesh ${arrival.serverName} ${arrival.at} ${arrival.alpn}`
    : `${arrival.is} ${arrival.address} ${arrival.port}${arrival.is === "plain" && arrival.tls ? ` ${arrival.tls.serverName} ${arrival.tls.certificate?.slice(0, HASH_CHARS)}` : ""}`;

/** Length of `Hash=` plus a hex SHA-256. */
const HASH_CHARS = 69;

export interface Inbound {
  readonly view: MeshView;
  readonly at: InboundAt;
  readonly workload: LocalWorkload;
  /** Absent for a gateway's listener. */
  readonly arrival?: Arrival;
  /** The port as authorization policies see it. */
  readonly reached: ReachedPort;
  /**
   * True if the client's agent has parsed all of the traffic as HTTP and removed identity headers
   * set by programs.
   */
  readonly isSanitizedByPeer?: boolean;
  readonly isGatewayPort?: true;
  /** True if the client itself uses TLS, which the agent terminates or routes. */
  readonly isTls?: boolean;
  /** The certificate of a gateway's client, as an element of x-forwarded-client-cert. */
  readonly certificate?: string | undefined;
  /** The SNI of a gateway's client, if the agent terminated its TLS. */
  readonly serverName?: string | undefined;
}

/**
 * Returns the local port that an arrival targets in this snapshot, or undefined if there is none.
 */
export function inboundFor(view: MeshView, arrival: Arrival): Inbound | undefined {
  const at =
    arrival.is === "mesh"
      ? view.tables.inboundByServerName(arrival.serverName)
      : arrival.is === "plain" && arrival.dynamicOwner !== undefined
        ? view.tables.dynamicInbound(arrival.dynamicOwner, arrival.port)
        : view.tables.inboundAt(arrival.address, arrival.port);
  const workload = at === undefined ? undefined : view.snapshot.workloads[at.workload];
  if (at === undefined || workload === undefined || isMisdirected(at, arrival)) return undefined;
  if (arrival.is === "tunnel" && !isAt(view, at, arrival.address)) return undefined;
  if ("as" in arrival && !mayEnter(arrival, workload, at.port)) return undefined;
  const reached = reachedPort(at.port, dialledAddress(arrival), at.namedService);
  const isSanitizedByPeer =
    arrival.is === "mesh" && (arrival.alpn === ALPN_HTTP || arrival.alpn === ALPN_HTTP2_APP);
  const tls = arrival.is === "plain" ? arrival.tls : undefined;
  const { certificate, serverName } = tls ?? {};
  const isTls = tls !== undefined;
  return {
    view,
    at,
    workload,
    arrival,
    reached,
    isSanitizedByPeer,
    isTls,
    certificate,
    serverName,
  };
}

const mayEnter = (
  { as, partner }: Extract<Arrival, { as: unknown }>,
  { identity }: LocalWorkload,
  { exports = [] }: InboundPort,
): boolean =>
  (as ?? identity) === identity &&
  (partner === undefined || exports.some((one) => one.partner === partner));

/**
 * Resolves an arrival again in a new snapshot. Returns undefined if the connection could no longer
 * be established that way.
 */
export function refreshInbound(
  view: MeshView,
  before: Inbound,
  arrival: Arrival,
): Inbound | undefined {
  const now = inboundFor(view, arrival);
  return now !== undefined && tlsRequirementsOf(now) === tlsRequirementsOf(before)
    ? now
    : undefined;
}

/**
 * True if the port admitted every client, and has now left the mesh. A new connection then reaches
 * the app directly, so an open one may continue. If a workload declares the port again, its
 * policies apply or the connection ends. An app that only the agent reaches is never released:
 * behind a `defaultEndpoint`, the policies of its own port would not find the connection.
 */
export function isReleased({ snapshot }: MeshView, { at: { port }, workload }: Inbound): boolean {
  const mayDeclare = ({ ports, dynamicPorts }: LocalWorkload): boolean =>
    dynamicPorts !== undefined ||
    ports.some(
      ({ appPort, protocol }) =>
        appPort === port.appPort && (protocol === "udp") === (port.protocol === "udp"),
    );
  const wasOpen =
    port.mtls !== "strict" && port.endsTls === undefined && isOpen(workload.authorization);
  const isDirect =
    !isLoopback(port.appAddress) &&
    port.defaultEndpoint === undefined &&
    workload.selector.is !== "agent";
  return wasOpen && isDirect && !snapshot.workloads.some(mayDeclare);
}

/** Like refreshInbound(), but a connection to a released port continues under its own snapshot. */
export const continueInbound = (view: MeshView, before: Inbound, arrival: Arrival) =>
  refreshInbound(view, before, arrival) ?? (isReleased(view, before) ? before : undefined);

/** The data needed to find an inbound port again after an upgrade. */
export interface InboundFacts {
  readonly arrival: Arrival;
  /** Identity of the destination workload. */
  readonly identity: string;
}

/** Returns undefined if the port is gone, belongs to another identity, or now requires TLS. */
export function restoreInbound(
  view: MeshView,
  { arrival, identity }: InboundFacts,
): Inbound | undefined {
  const now = inboundFor(view, arrival);
  return now?.workload.identity === identity && now.at.port.endsTls === undefined ? now : undefined;
}

/**
 * A comparable form of whether clients must use TLS with the agent, and of the requirements on
 * their certificates.
 */
const tlsRequirementsOf = ({ at }: Inbound): string | undefined =>
  at.port.endsTls && JSON.stringify(at.port.endsTls.clients ?? null);

/** Returns the local address that the client dialled, or undefined if unknown. */
export const dialledAddress = (arrival: Arrival): string | undefined =>
  arrival.is === "mesh" ? arrival.at : arrival.address;

/** True if the client named another host's Workload, but dialled none of its floating addresses. */
export const isMisdirected = ({ floatingAddresses }: InboundAt, arrival: Arrival): boolean =>
  floatingAddresses?.includes(dialledAddress(arrival) ?? "") === false;

/**
 * Checks that an address named by a peer belongs to this host. For redirected connections the
 * kernel guarantees that.
 */
function isAt(view: MeshView, at: InboundAt, address: string): boolean {
  return at.port.appAddress === address || view.snapshot.host.addresses.includes(address);
}

/**
 * Returns the target for dialling the app as the client would have: at the address it dialled, and
 * from its own address.
 */
export function appTarget(
  { view, at }: Pick<Inbound, "view" | "at">,
  arrival: Arrival,
  caller: Pick<Caller, "address">,
): PlainTarget & { readonly from: string } {
  const { appAddress, appPort, isPublished, isDynamic, defaultEndpoint } = at.port;
  const requested = dialledAddress(arrival) ?? appAddress;
  if (defaultEndpoint !== undefined && (defaultEndpoint.for ?? requested) === requested) {
    const { address = requested, port } = defaultEndpoint;
    return { is: "plain", address, port, from: caller.address };
  }
  const dialled = isLinkLocal(requested) ? appAddress : requested;
  // An app may be declared to listen on loopback only, or on another address than the host's first,
  // which mesh names resolve to.
  const isMoved =
    arrival.is === "mesh" &&
    appAddress !== view.snapshot.host.addresses[0] &&
    !isOtherAddress(view, at.port, dialled);
  const isHidden = (isLoopback(appAddress) || isMoved) && !isLoopback(dialled);
  const [address, ...others] = isHidden ? hiddenAt(at.port, dialled) : [dialled];
  // A program that calls its own host by a mesh name would have had that address as its source
  // address.
  const isWithin = isLoopback(caller.address) && !isLoopback(dialled);
  // Two containers on one bridge would reply to each other directly and bypass this host, so
  // container runtimes hide the client's address too.
  const isNeighbour =
    isPublished === true && arrival.is === "plain" && arrival.caller !== undefined;
  const from = isWithin ? dialled : caller.address;
  // An IPv4-only app refuses IPv6 clients, which then try IPv4. Only mesh names may fall back from
  // one family to the other.
  const isNamed = !isIpv6Text(dialled) || dialled === view.snapshot.host.addresses[0];
  const elsewhere = isNamed ? [...others, ...ownNamesOf({ view, at })] : [];
  const target = {
    is: "plain",
    address,
    port: appPort,
    from,
    isPublished,
    isDynamic,
    fallbackAddresses: elsewhere,
  } as const;

  return isNeighbour ? { ...target, isNeighbour } : target;
}

/** True if mesh names lead to a different address of this host, so the client itself chose this one. */
function isOtherAddress(
  { tables, snapshot }: MeshView,
  { appPort, protocol }: InboundPort,
  address: string,
): boolean {
  const index =
    protocol === "udp"
      ? tables.udpEndpointAt(address, appPort)
      : tables.endpointAt(address, appPort);
  const named = snapshot.endpoints[index ?? -1]?.address;
  return named !== undefined && named !== address && snapshot.host.addresses.includes(named);
}

/**
 * Returns the app's addresses in the order to try. Loopback has two, and an app sees the client's
 * address only on the one of the client's IP family.
 */
function hiddenAt(
  { appAddress, protocol }: InboundPort,
  dialled: string,
): readonly [string, ...string[]] {
  if (!isLoopback(appAddress) || protocol === "udp") return [appAddress];
  return isIpv6Text(dialled) ? ["::1", appAddress] : [appAddress, "::1"];
}

/**
 * Returns the virtual IPs of the port's services, which are local on every host. An app that binds
 * its own mesh name listens there, as ZooKeeper's quorum port does.
 */
const ownNamesOf = ({ view, at }: Pick<Inbound, "view" | "at">): readonly string[] =>
  at.port.services.flatMap(({ service }) => view.snapshot.services[service]?.vip4 ?? []);

/**
 * Returns the name of the app's cluster, as shown in logs. It includes the protocol, because
 * connections cannot be shared between protocols.
 */
export const appClusterName = (
  { appPort, appAddress, defaultEndpoint, wireProtocol }: InboundPort,
  workload: Pick<LocalWorkload, "name" | "namespace">,
): string => {
  const address =
    defaultEndpoint === undefined
      ? appAddress
      : `${defaultEndpoint.address ?? appAddress}:${defaultEndpoint.port}`;
  const name = `inbound|${appPort}|${address}|${workload.name}.${workload.namespace}`;
  return wireProtocol === undefined ? name : `${name}|${wireProtocol}`;
};

/** Returns the destination as far as it is known before the port is resolved. */
export const destinationOf = (arrival: Arrival): OriginalDestination =>
  arrival.is === "mesh"
    ? { address: arrival.serverName, port: 0 }
    : { address: arrival.address, port: arrival.port };

/** Returns undefined if the port backs several services and the client did not name one. */
function calledService({ view, at }: Pick<Inbound, "view" | "at">): string | undefined {
  const [first, ...others] = at.port.services;
  const only = others.length === 0 ? first?.service : undefined;
  return at.namedService ?? (only === undefined ? undefined : view.snapshot.services[only]?.host);
}

/** The destination workload, as recorded with a denial. */
export const deniedAt = ({
  view,
  at,
  workload,
  reached,
}: Inbound): Pick<Denial, "workload" | "service" | "destination"> => ({
  workload,
  service: calledService({ view, at }),
  destination: { address: reached.address, port: reached.port },
});

/** The identity of a rejected certificate, if it is safe to log. */
export const loggableIdentity = (claimed = ""): string | undefined =>
  /^[\w.:/-]{1,255}$/.test(claimed) ? claimed : undefined;

export const byPeerAuthentication = ({ at }: Inbound): Pick<Denial, "cause" | "by"> => ({
  cause: "peer_authentication",
  by:
    at.port.mtlsBy?.policy ??
    (isStrictByAddress(at.port) ? "the default of address: loopback" : "the mesh's default"),
});

export const callerOf = (arrival: Arrival, { mesh, peerAddress }: Stream): Caller => ({
  identity: arrival.is === "plain" ? arrival.caller : mesh?.identity,
  address: peerAddress,
  tls: mesh?.tls,
  ...mesh?.user,
});

/** A cache key for the result of inboundTraffic(). */
export const trafficKey = ({ at }: Inbound, caller: Caller): string =>
  `${at.workload} ${at.port.appPort} ${at.service} ${caller.identity} ${caller.address}`;

export function inboundTraffic({ view, at, workload }: Inbound, caller: Caller): Traffic {
  const service = at.port.isDynamic
    ? dynamicServiceOf(workload.name, workload.namespace)
    : view.snapshot.services[at.service ?? -1];
  return {
    reporter: "destination",
    source: callerParty(view, caller),
    destination: partyOf(workload.name, workload.namespace, workload.identity, workload.labels),
    service: service ?? { host: "unknown", name: "unknown", namespace: workload.namespace },
    security: caller.identity === undefined ? "none" : "mutual_tls",
  };
}

/**
 * Returns the known workload with that address and identity. Otherwise uses only the information in
 * the identity.
 */
function callerParty({ tables, snapshot }: MeshView, { identity, address }: Caller): Party {
  if (identity === undefined) return UNKNOWN_PARTY;
  const partner = foreignDomainOf(identity, snapshot.trustDomain);
  if (partner !== undefined)
    return { ...UNKNOWN_PARTY, namespace: partnerNamespace(partner), principal: identity };
  const known = tables.callerAt(identity, address);
  if (known !== undefined) {
    return partyOf(known.workload, known.namespace, identity, known.labels);
  }
  const namespace = /^spiffe:.*?\/ns\/([^/]+)\//.exec(identity)?.[1] ?? "unknown";
  return { ...UNKNOWN_PARTY, namespace, principal: identity };
}

export const inboundPeers = (
  { at }: Pick<Inbound, "at">,
  arrival: Arrival,
  caller: Caller,
  stream: Stream,
): Peers => ({
  downstreamAddress: addressText(caller.address, stream.peerPort),
  downstreamIdentity: caller.identity,
  localAddress: addressText(at.port.appAddress, at.port.appPort),
  serverName: arrival.is === "mesh" ? arrival.serverName : undefined,
  tls: caller.tls,
});
