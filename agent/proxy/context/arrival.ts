// How a connection of somebody else came in, which local port it means, and what is known of its caller.
import { isIpv6Text, isLinkLocal, isLoopback } from "../../base/net/ip-text.ts";
import type { OriginalDestination, PlainTarget, Stream } from "../../base/net/net.ts";
import type { Denial } from "../../observe/logs/denial-log.ts";
import { type Party, type Traffic, UNKNOWN_PARTY } from "../../observe/metrics/request-metrics.ts";
import type { ReachedPort } from "../../policy/authz/attributes.ts";
import { reachedPort } from "../../policy/authz/clauses.ts";
import type { InboundPort, LocalWorkload } from "../../policy/local-workload.ts";
import type { InboundAt } from "../../policy/lookup/tables.ts";
import type { Caller } from "../../policy/request-view.ts";
import type { Peers } from "../http/request/access-record.ts";
import { ALPN_HTTP } from "../upstream/mesh-alpn.ts";
import { type MeshView, partyOf } from "./mesh-view.ts";

/** How a connection came in; what is needed to look its target up again after a swap. */
export type Arrival =
  /** `at`: the address of this host that was dialled; undefined where that is not known. */
  | {
      readonly is: "mesh";
      readonly serverName: string;
      readonly alpn: string;
      readonly at: string | undefined;
    }
  /** HBONE: by address, and proven. `as`: the identity that its peer was shown, and the only one whose port it may reach. */
  | {
      readonly is: "tunnel";
      readonly address: string;
      readonly port: number;
      readonly as: string | undefined;
    }
  /** `caller`: whose identity this host itself vouches for, as it does for its containers. */
  | ({
      readonly is: "plain";
      readonly caller?: string;
      /** That the agent ended. `certificate`: an element of x-forwarded-client-cert. */
      readonly tls?: {
        readonly serverName: string | undefined;
        readonly certificate: string | undefined;
      };
    } & OriginalDestination);

/** The same for arrivals that mean the same port in the same way. */
export const arrivalKey = (arrival: Arrival): string =>
  arrival.is === "mesh"
    ? `mesh ${arrival.serverName} ${arrival.at}`
    : `${arrival.is} ${arrival.address} ${arrival.port}${arrival.is === "plain" && arrival.tls ? ` ${arrival.tls.serverName} ${arrival.tls.certificate?.slice(0, HASH_CHARS)}` : ""}`;

/** `Hash=` and SHA-256. */
const HASH_CHARS = 69;

export interface Inbound {
  readonly view: MeshView;
  readonly at: InboundAt;
  readonly workload: LocalWorkload;
  /** As policies ask for it. */
  readonly reached: ReachedPort;
  /** The caller's agent has read all that comes as HTTP, and let no program say who calls. */
  readonly isSanitizedByPeer?: boolean;
  /** Of a gateway's client: an element of x-forwarded-client-cert. */
  readonly certificate?: string | undefined;
  /** That a gateway's client asked for, by the TLS that the agent ended. */
  readonly serverName?: string | undefined;
}

/** The local port an arrival means, by this snapshot. */
export function inboundFor(view: MeshView, arrival: Arrival): Inbound | undefined {
  const at =
    arrival.is === "mesh"
      ? view.tables.inboundByServerName(arrival.serverName)
      : view.tables.inboundAt(arrival.address, arrival.port);
  const workload = at === undefined ? undefined : view.snapshot.workloads[at.workload];
  if (at === undefined || workload === undefined) return undefined;
  if (arrival.is === "tunnel") {
    if (!isAt(view, at, arrival.address)) return undefined;
    if (arrival.as !== undefined && arrival.as !== workload.identity) return undefined;
  }
  const reached = reachedPort(at.port, dialledAddress(arrival), at.namedService);
  const isSanitizedByPeer = arrival.is === "mesh" && arrival.alpn === ALPN_HTTP;
  const { certificate, serverName } = (arrival.is === "plain" ? arrival.tls : undefined) ?? {};
  return { view, at, workload, reached, isSanitizedByPeer, certificate, serverName };
}

/** The same by another snapshot. Undefined: the connection could not begin like that any more. */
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

/** What finds an inbound port again after an upgrade. */
export interface InboundFacts {
  readonly arrival: Arrival;
  /** Of the called workload. */
  readonly identity: string;
}

/** Undefined: the port is gone, belongs to another identity, or wants TLS by now. */
export function restoreInbound(
  view: MeshView,
  { arrival, identity }: InboundFacts,
): Inbound | undefined {
  const now = inboundFor(view, arrival);
  return now?.workload.identity === identity && now.at.port.endsTls === undefined ? now : undefined;
}

/** Whether callers must speak TLS with the agent, and what their certificates must be. */
const tlsRequirementsOf = ({ at }: Inbound): string | undefined =>
  at.port.endsTls && JSON.stringify(at.port.endsTls.clients ?? null);

/** The address of this host that the caller dialled; undefined where that is not known. */
export const dialledAddress = (arrival: Arrival): string | undefined =>
  arrival.is === "mesh" ? arrival.at : arrival.address;

/** Of a redirected connection the kernel vouches that its address is this host's; whoever names an address himself must name one that is. */
function isAt(view: MeshView, at: InboundAt, address: string): boolean {
  return at.port.appAddress === address || view.snapshot.host.addresses.includes(address);
}

/** The app as its caller would have dialled it: where he did, and from his own address. */
export function appTarget(
  { view, at }: Pick<Inbound, "view" | "at">,
  arrival: Arrival,
  caller: Pick<Caller, "address">,
): PlainTarget & { readonly from: string } {
  const { appAddress, appPort, isPublished, defaultEndpoint: leadsTo } = at.port;
  const requested = dialledAddress(arrival) ?? appAddress;
  if (leadsTo !== undefined && (leadsTo.for ?? requested) === requested) {
    const { address = requested, port } = leadsTo;
    return { is: "plain", address, port, from: caller.address };
  }
  const dialled = isLinkLocal(requested) ? appAddress : requested;
  // An app may listen on loopback alone, and is then declared so. Or on another address than the first, which names of the mesh lead to.
  const isMoved = arrival.is === "mesh" && appAddress !== view.snapshot.host.addresses[0];
  const isHidden = (isLoopback(appAddress) || isMoved) && !isLoopback(dialled);
  const [address, ...others] = isHidden ? hiddenAt(at.port, dialled) : [dialled];
  // A program that calls its own host by a mesh name would have had that address as its source.
  const isWithin = isLoopback(caller.address) && !isLoopback(dialled);
  // Two containers of one bridge would answer each other past this host, so runtimes hide the caller too.
  const isNeighbour =
    isPublished === true && arrival.is === "plain" && arrival.caller !== undefined;
  const from = isWithin ? dialled : caller.address;
  // An app that listens on IPv4 alone refuses callers by IPv6, who then try IPv4. Only names may lead from one to the other.
  const isNamed = !isIpv6Text(dialled) || dialled === view.snapshot.host.addresses[0];
  const elsewhere = isNamed ? [...others, ...ownNamesOf({ view, at })] : [];
  const target = {
    is: "plain",
    address,
    port: appPort,
    from,
    isPublished,
    fallbackAddresses: elsewhere,
  } as const;
  return isNeighbour ? { ...target, isNeighbour } : target;
}

/** Loopback has two addresses. An app sees its caller only at the one of the caller's version of IP. */
function hiddenAt(
  { appAddress, protocol }: InboundPort,
  dialled: string,
): readonly [string, ...string[]] {
  if (!isLoopback(appAddress) || protocol === "udp") return [appAddress];
  return isIpv6Text(dialled) ? ["::1", appAddress] : [appAddress, "::1"];
}

/** Where an app listens that binds its own name in the mesh, as ZooKeeper's quorum port does: that address is virtual, and local to each host. */
const ownNamesOf = ({ view, at }: Pick<Inbound, "view" | "at">): readonly string[] =>
  at.port.services.flatMap(({ service }) => view.snapshot.services[service]?.vip4 ?? []);

/** The app's cluster, as logs call it. Another protocol is another cluster: its connections are no use to this one. */
export const appClusterName = (
  { appPort, appAddress, defaultEndpoint: leadsTo, speaks }: InboundPort,
  workload: Pick<LocalWorkload, "name" | "namespace">,
): string => {
  const address =
    leadsTo === undefined ? appAddress : `${leadsTo.address ?? appAddress}:${leadsTo.port}`;
  const name = `inbound|${appPort}|${address}|${workload.name}.${workload.namespace}`;
  return speaks === undefined ? name : `${name}|${speaks}`;
};

/** As far as it is known before its port is found. */
export const destinationOf = (arrival: Arrival): OriginalDestination =>
  arrival.is === "mesh"
    ? { address: arrival.serverName, port: 0 }
    : { address: arrival.address, port: arrival.port };

/** Undefined: it may have been any of several. */
function calledService({ view, at }: Pick<Inbound, "view" | "at">): string | undefined {
  const [first, ...others] = at.port.services;
  const only = others.length === 0 ? first?.service : undefined;
  return at.namedService ?? (only === undefined ? undefined : view.snapshot.services[only]?.host);
}

/** What a decision says of whom it was about. */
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

export const byPeerAuthentication = ({ at }: Inbound): Pick<Denial, "cause" | "by"> => ({
  cause: "peer_authentication",
  by: at.port.mtlsBy?.policy ?? "the mesh's default",
});

export const callerOf = (arrival: Arrival, { mesh, peerAddress }: Stream): Caller => ({
  identity: arrival.is === "plain" ? arrival.caller : mesh?.identity,
  address: peerAddress,
});

/** Plaintext where the policy wants mTLS. */
export const violatesStrictMtls = (caller: Caller, port: InboundPort): boolean =>
  caller.identity === undefined && port.mtls === "strict";

/** The same for all that inboundTraffic() says the same of. */
export const trafficKey = ({ at }: Inbound, caller: Caller): string =>
  `${at.workload} ${at.port.appPort} ${at.service} ${caller.identity} ${caller.address}`;

export function inboundTraffic({ view, at, workload }: Inbound, caller: Caller): Traffic {
  const service = at.service === undefined ? undefined : view.snapshot.services[at.service];
  return {
    reporter: "destination",
    source: callerParty(view, caller),
    destination: partyOf(workload.name, workload.namespace, workload.identity, workload.labels),
    service: service ?? { host: "unknown", name: "unknown", namespace: workload.namespace },
    security: caller.identity === undefined ? "none" : "mutual_tls",
  };
}

/** The workload the mesh knows at that address under that identity; else only what the identity itself says. */
function callerParty({ tables }: MeshView, { identity, address }: Caller): Party {
  if (identity === undefined) return UNKNOWN_PARTY;
  const known = tables.callerAt(identity, address);
  if (known !== undefined) {
    return partyOf(known.workload, known.namespace, identity, known.labels);
  }
  const namespace = /\/ns\/([^/]+)\//.exec(identity)?.[1] ?? "unknown";
  return { ...UNKNOWN_PARTY, namespace, principal: identity };
}

export const inboundPeers = (
  { at }: Inbound,
  arrival: Arrival,
  caller: Caller,
  stream: Stream,
): Peers => ({
  downstreamAddress: `${caller.address}:${stream.peerPort}`,
  downstreamIdentity: caller.identity,
  localAddress: `${at.port.appAddress}:${at.port.appPort}`,
  serverName: arrival.is === "mesh" ? arrival.serverName : undefined,
});
