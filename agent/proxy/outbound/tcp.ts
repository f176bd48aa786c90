// Opaque connections of local processes: a TCP route, an endpoint, and bytes both ways.
import { recordedCall } from "../../base/format/logged-call.ts";
import type { DialTarget, OriginalDestination, Stream } from "../../base/net/net.ts";
import { CallerFamilies } from "../../observe/metrics/caller-families.ts";
import { ConnectionFamily, UNKNOWN_PARTY } from "../../observe/metrics/request-metrics.ts";
import { pickDestination, routeTcp, routeTls } from "../../policy/lookup/match-route.ts";
import type { Destination, TcpRoute } from "../../policy/routing.ts";
import type { ServicePort } from "../../policy/snapshot.ts";
import {
  type Carried,
  type ConnectionLife,
  carriedBy,
  Relay,
  type RelayHooks,
  type Restored,
} from "../connection/relay.ts";
import type { FirstWord } from "../connection/server-first.ts";
import type { Greets } from "../connection/upstream-preamble.ts";
import { goesToOriginal } from "../context/cluster-view.ts";
import { connectionRecord } from "../context/connection-record.ts";
import { type Destined, endpointParty, endpointPlan } from "../context/destination.ts";
import type { GatewayFacts } from "../context/gateway-listener.ts";
import { type ClientView, clusterKeyOf } from "../context/mesh-view.ts";
import type { Plane } from "../context/proxy-context.ts";
import type { Target } from "../upstream/http-upstream.ts";
import type { UpstreamCluster, Waiter } from "../upstream/upstream-cluster.ts";

/** Endpoints that are tried before a connection is given up; nothing was sent yet, so it is always fair. */
const ATTEMPTS_MAX = 3;
/** For a neighbour's answer when the gossip pool gets none. */
const LOST_TIMEOUT_MS = 200;

interface Way {
  readonly cluster: UpstreamCluster;
  readonly pinned: Target | undefined;
  readonly route: string;
}

/** What was learnt of a connection before it is carried. */
interface Learnt {
  readonly spoke?: FirstWord | undefined;
  /** Of its ClientHello. */
  readonly serverName?: string | undefined;
  /** Asked whenever policies have changed. Absent: who may call whom is decided at the other end. */
  readonly mayStay?: (() => boolean) | undefined;
  readonly gateway?: GatewayFacts | undefined;
}

export interface OutboundTcpFacts {
  readonly is: "outbound";
  readonly client: Pick<ClientView, "outboundPort" | "identity">;
  readonly original: Wanted;
  readonly cluster: { readonly name: string; readonly key: string };
  readonly endpoint: string | undefined;
  readonly route: string;
  readonly gateway: GatewayFacts | undefined;
}

/** The connection stays with its endpoint, whatever the routes say by now. False: its cluster has no room. */
export function restoreOutboundTcp(
  plane: Plane,
  client: ClientView,
  facts: OutboundTcpFacts,
  restored: Restored,
  mayStay: Learnt["mayStay"],
): boolean {
  const way = wayAgain(plane, client, facts);
  if (!way.cluster.claimRestored()) return false;
  const learnt = { mayStay, gateway: facts.gateway };
  new OutboundTcp(plane, client, way, restored.down, facts.original, learnt).restore(restored);
  return true;
}

export function recordLostOutboundTcp(
  plane: Plane,
  client: ClientView,
  facts: OutboundTcpFacts,
  { moved, down }: Omit<Restored, "up">,
): void {
  const way = wayAgain(plane, client, facts);
  new OutboundTcp(plane, client, way, down, facts.original, {}).recordLost(moved);
}

function wayAgain(plane: Plane, client: ClientView, facts: OutboundTcpFacts): Way {
  const { clusters } = client.mesh.snapshot;
  const { name, key } = facts.cluster;
  client.mesh.tables.openCluster(name);
  const exact = clusters.findIndex((one) => one.name === name && clusterKeyOf(one) === key);
  const index = exact < 0 ? clusters.findIndex((one) => one.name === name) : exact;
  const cluster = client.cluster(index) ?? plane.passThrough(client, facts.original);
  const pinned = cluster.view.targets.find(({ endpoint }) => endpoint.id === facts.endpoint);
  return { cluster, pinned, route: facts.route };
}

export function carryOutboundTcp(
  plane: Plane,
  client: ClientView,
  destined: Destined,
  stream: Stream,
  original: OriginalDestination,
  learnt: Learnt = {},
): void {
  const way = wayOf(plane, client, destined, { ...original, serverName: learnt.serverName });
  carry(plane, client, way, stream, original, learnt);
}

/** By a route that was found otherwise; undefined: there is none for it. */
export function carryRoutedTcp(
  plane: Plane,
  client: ClientView,
  route: TcpRoute | undefined,
  stream: Stream,
  original: OriginalDestination,
  learnt: Learnt,
): void {
  const wanted = { ...original, serverName: learnt.serverName };
  const way = route && wayBy(plane, client, route.name, route.destinations, wanted);
  carry(plane, client, way, stream, original, learnt);
}

function carry(
  plane: Plane,
  client: ClientView,
  way: Way | undefined,
  stream: Stream,
  original: OriginalDestination,
  learnt: Learnt,
): void {
  const { serverName } = learnt;
  const about = { destination: original, identity: client.identity, serverName };
  if (way === undefined) {
    plane.refuse(stream, "no_route", about);
    return;
  }
  if (!way.cluster.claimConnection()) {
    plane.refuse(stream, "overflow", about);
    return;
  }
  new OutboundTcp(plane, client, way, stream, { ...original, serverName }, learnt).begin();
}

/** Where a connection was going, and whom it asked for. */
interface Wanted extends OriginalDestination {
  readonly serverName: string | undefined;
}

function wayOf(
  plane: Plane,
  client: ClientView,
  destined: Destined,
  original: Wanted,
): Way | undefined {
  if (destined.is === "endpoint") {
    const plan = endpointPlan(client, destined.endpoint, original.address);
    return plan?.cluster && { cluster: plan.cluster, pinned: plan.pinned, route: plan.name };
  }
  if (destined.is === "listener") return undefined; // nothing says which service is meant
  if (destined.is === "stranger") {
    if (client.outboundPolicy === "registry_only") return undefined;
    const cluster = plane.passThrough(client, original);
    return { cluster, pinned: cluster.target(0), route: "passthrough" };
  }
  const route = routeOf(client, destined.port, original);
  if (route === "none") return undefined;
  // An HTTP port has no TCP routes: what is not HTTP on it goes to the service as a whole, as in Istio.
  if (route === undefined) {
    const cluster = client.mesh.tables.clusterFor(client.workload, destined.port);
    return wayTo(plane, client, "default", cluster, original);
  }
  return wayBy(plane, client, route.name, route.destinations, original);
}

const wayBy = (
  plane: Plane,
  client: ClientView,
  name: string,
  destinations: readonly Destination[],
  original: Wanted,
): Way | undefined =>
  wayTo(
    plane,
    client,
    name,
    pickDestination(destinations, plane.deps.random.unit())?.cluster,
    original,
  );

function wayTo(
  plane: Plane,
  client: ClientView,
  name: string,
  index: number | undefined,
  original: Wanted,
): Way | undefined {
  const known = client.mesh.snapshot.clusters[index ?? -1];
  if (index === undefined || known === undefined) return undefined;
  if (!goesToOriginal(known, original)) {
    const cluster = client.clusterFor(index, original.serverName);
    return cluster && { cluster, pinned: undefined, route: name };
  }
  const cluster = plane.toOriginal(client, known, original);
  return cluster && { cluster, pinned: cluster.target(0), route: name };
}

/** "none": names are routed there, and this one is not. */
function routeOf(
  { mesh, workload }: ClientView,
  port: ServicePort,
  { address, serverName }: Wanted,
): TcpRoute | "none" | undefined {
  const named = mesh.tables.tlsRoutesFor(workload, port);
  return named.length > 0
    ? (routeTls(named, serverName, address) ?? "none")
    : routeTcp(mesh.tables, workload, port, address);
}

class OutboundTcp implements RelayHooks {
  readonly #plane: Plane;
  readonly #client: ClientView;
  readonly #way: Way;
  readonly #stream: Stream;
  readonly #original: Wanted;
  #startMs: number;
  readonly #tried: number[] = [];
  #target: Target | undefined;
  #family: ConnectionFamily | undefined;
  #relay: Relay | undefined;
  readonly spoke: FirstWord | undefined;
  /** For an endpoint's name. */
  #stopWaiting: (() => void) | undefined;

  readonly #mayStay: (() => boolean) | undefined;
  readonly #gateway: GatewayFacts | undefined;

  constructor(
    plane: Plane,
    client: ClientView,
    way: Way,
    stream: Stream,
    original: Wanted,
    { spoke, mayStay, gateway }: Learnt,
  ) {
    this.spoke = spoke;
    this.#mayStay = mayStay;
    this.#gateway = gateway;
    this.#plane = plane;
    this.#client = client;
    this.#way = way;
    this.#stream = stream;
    this.#original = original;
    this.#startMs = plane.context.nowMs();
  }

  begin(): void {
    const { cluster } = this.#way;
    const first = this.#nextTarget();
    if (first === undefined && !cluster.isAwaitingNames) {
      this.#way.cluster.releaseConnection();
      this.#plane.refuse(this.#stream, "no_healthy_upstream", {
        destination: this.#original,
        identity: this.#client.identity,
        serverName: this.#original.serverName,
      });
      return;
    }
    this.#relay = new Relay(this.#stream, this.#plane.context, this);
    const { connectTimeoutMs } = cluster.view.limits;
    // It may be there after all, but its callers have others to go to.
    const timeoutMs = this.isLost()
      ? Math.min(LOST_TIMEOUT_MS, connectTimeoutMs)
      : connectTimeoutMs;
    if (first !== undefined) this.#relay.dial(first, timeoutMs);
    else this.#awaitNames(this.#relay);
  }

  restore(restored: Restored): void {
    this.#startMs -= restored.moved.ageMs;
    this.#target = this.#way.pinned;
    this.#family = this.#familyOf(this.#target);
    this.#relay = new Relay(this.#stream, this.#plane.context, this);
    this.#relay.restore(restored);
  }

  recordLost(moved: Restored["moved"]): void {
    this.#startMs -= moved.ageMs;
    this.#target = this.#way.pinned;
    this.#record(carriedBy(moved));
  }

  get limitSlot(): number | undefined {
    return this.#way.cluster.view.slots?.connections;
  }

  facts(): OutboundTcpFacts {
    const { outboundPort, identity } = this.#client;
    const { view } = this.#way.cluster;
    return {
      is: "outbound",
      client: { outboundPort, identity },
      original: this.#original,
      cluster: { name: view.name, key: clusterKeyOf(view) },
      endpoint: this.#target?.endpoint.id,
      route: this.#way.route,
      gateway: this.#gateway,
    };
  }

  mayStay(): boolean {
    return this.#mayStay?.() ?? true;
  }
  get greets(): Greets | undefined {
    const { peerAddress: address, peerPort: port } = this.#stream;
    return this.#way.cluster.view.greetings?.forTcp({ address, port }, this.#original);
  }
  get life(): ConnectionLife {
    return this.#way.cluster.view.limits;
  }
  connected(): void {
    this.#report("success");
    this.#family?.moved(this.#relay?.receivedBytes ?? 0, 0);
  }
  moved(received: number, sent: number): void {
    this.#family?.moved(received, sent);
  }
  connectFailed(): DialTarget | undefined {
    const { log } = this.#plane.deps;
    if (log.isDebug)
      log.debug("cannot connect to an endpoint", {
        cluster: this.#way.cluster.view.name,
        endpoint: this.#target?.endpoint.id,
        attempt: this.#tried.length,
      });
    this.#report("no_answer");
    return this.#tried.length < ATTEMPTS_MAX ? this.#nextTarget() : undefined;
  }
  isHopeless(): boolean {
    return this.#target !== undefined && this.#way.cluster.isHopeless(this.#target);
  }
  isLost(): boolean {
    return this.#target !== undefined && this.#way.cluster.hasLost(this.#target);
  }

  /** Nothing is known of its endpoints' names yet: the answer is waited for as long as a dial would be. What the client says is kept. */
  #awaitNames(relay: Relay): void {
    const { cluster } = this.#way;
    const { connectTimeoutMs } = cluster.view.limits;
    const give = (flags: string): void => {
      relay.flags = flags;
      relay.cut();
    };
    const deadline = this.#plane.context.deadline(() => {
      cluster.leave(waiter);
      give("UH");
    });
    const waiter: Waiter = {
      onTurn: () => {
        const target = this.#nextTarget();
        if (target === undefined && cluster.isAwaitingNames && cluster.wait(waiter)) return;
        deadline.cancel();
        if (target === undefined) give("UH");
        else relay.dial(target, connectTimeoutMs);
      },
    };
    this.#stopWaiting = () => {
      deadline.cancel();
      cluster.leave(waiter);
    };
    deadline.set(this.#plane.context.nowMs() + connectTimeoutMs);
    if (!cluster.wait(waiter)) {
      deadline.cancel();
      give("UO");
    }
  }

  #nextTarget(): DialTarget | undefined {
    const { cluster, pinned } = this.#way;
    if (pinned !== undefined && this.#tried.length > 0) return undefined;
    const hash = cluster.view.hashKey?.ofSource(this.#stream.peerAddress);
    const position = pinned === undefined ? cluster.pick(this.#tried, hash) : -1;
    if (this.#tried.includes(position)) return undefined;
    if (pinned === undefined && position < 0) return undefined;
    this.#tried.push(position);
    this.#target = pinned ?? cluster.target(position);
    return this.#target && { ...this.#target.dialOpaque, source: this.#stream.peerAddress };
  }

  #report(verdict: "success" | "no_answer"): void {
    if (this.#target === undefined) return;
    this.#way.cluster.report(this.#target, verdict);
    if (verdict !== "success") return;
    this.#family = this.#familyOf(this.#target);
    this.#family.opened();
  }

  #familyOf(target: Target | undefined): ConnectionFamily {
    if (target === undefined) return this.#newFamily(undefined);
    target.connectionFamilies ??= new CallerFamilies();
    const families = target.connectionFamilies;
    return families.get(this.#client.party) ?? families.add(this.#newFamily(target));
  }

  #newFamily(target: Target | undefined): ConnectionFamily {
    return new ConnectionFamily(this.#plane.deps.metrics, {
      reporter: "source",
      source: this.#client.party,
      destination: target === undefined ? UNKNOWN_PARTY : endpointParty(target),
      service: this.#way.cluster.view.service ?? {
        host: "unknown",
        name: "PassthroughCluster",
        namespace: "unknown",
      },
      security: target === undefined ? "unknown" : target.endpoint.mesh ? "mutual_tls" : "none",
    });
  }

  ended(relay: Relay): void {
    this.#stopWaiting?.();
    this.#way.cluster.releaseConnection();
    if (!relay.hasMoved) this.#record(relay); // a moved one is counted and logged where it ends
  }

  #record(relay: Carried): void {
    this.#family ??= this.#familyOf(this.#target); // never connected, so nothing moved
    this.#family.closed(relay.flags);
    const { accessLog, clock } = this.#plane.deps;
    if (!accessLog.wantsEnd(relay.flags)) return;
    const { address, port } = this.#original;
    const record = connectionRecord(relay, {
      startedAt: clock.wallMs() - (clock.nowMs() - this.#startMs),
      durationMs: clock.nowMs() - this.#startMs,
      upstreamHost: this.#target?.endpoint.id,
      upstreamCluster: this.#way.cluster.view.name,
      route: this.#way.route,
      details: undefined,
      downstreamAddress: `${this.#stream.peerAddress}:${this.#stream.peerPort}`,
      downstreamIdentity: this.#client.identity,
      localAddress: `${address}:${port}`,
      serverName: this.#original.serverName,
    });
    accessLog.ended(recordedCall(this.#family.traffic, relay.flags !== "-", record));
  }
}
