// Checks whether a program listens at a destination, to give connect() the result that it would
// have without a mesh.

import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { DialTarget } from "#agent/base/net/net.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import type {
  ConnectResult,
  OnConnectResult,
  PendingConnect,
} from "#agent/contracts/mesh/pending-connect.ts";
import { isIstioPeer } from "#agent/policy/clusters.ts";
import type { InboundAt } from "#agent/policy/lookup/tables.ts";
import type { Destination } from "#agent/policy/routing.ts";
import type { ServicePort } from "#agent/policy/snapshot.ts";
import { PROBE_TIMEOUT_MS, probe } from "#agent/proxy/connection/probe.ts";
import { programSource } from "#agent/proxy/connection/program-source.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import { appTarget, inboundFor } from "#agent/proxy/context/arrival.ts";
import { goesToOriginal } from "#agent/proxy/context/cluster-view.ts";
import { endpointPlan, resolveDestination } from "#agent/proxy/context/destination.ts";
import type { ClientView, MeshView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { workloadOf } from "#agent/proxy/context/stream-groups.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import { ALPN_CONNECT_CHECK } from "#agent/proxy/upstream/mesh-alpn.ts";
import { isDown } from "#agent/resilience/host-health.ts";
import { REDIAL_PAUSE_MS, UPDATE_MS_MAX } from "#agent/resilience/next-attempt.ts";
import { type AgentReply, queryAgent } from "./client.ts";
import { likelyClient } from "./likely-client.ts";

/**
 * Connections that arrive during a check of their server share the next check. They wait at most
 * this long for the running one, which may have lost a packet that TCP retransmits only after a
 * second.
 */
const ROUND_MS = 50;
/** Number of endpoints probed concurrently. */
const CONCURRENT_PROBES = 3;
/** Interval between the scans of a destination whose preferred endpoint stays up. */
const PREFERRED_MS = 1_000;

/** A check waits this long for a name's first resolution, which is less than a SYN's first timeout. */
const LOOKUP_WAIT_MS = 800;
const LOOKUP_POLL_MS = 16;

/** `unresolved`: the targets depend on a host name that is still being resolved. */
type Dials = readonly DialTarget[] | "unresolved" | undefined;

interface Call extends Pick<PendingConnect, "from" | "to" | "isLocal"> {
  /** The SPIFFE ID of likelyClient(). */
  readonly client: string;
  /** The workload that pays for the check, if it is known. */
  readonly group: SchedulingGroup | undefined;
}

/** The calls of one client that wait for one destination. They are numbered from 0, in order of arrival. */
interface Queue {
  /** The first call, which stands for all of them. */
  readonly call: Call;
  readonly waiting: OnConnectResult[];
  /** The number of the first waiting call. */
  first: number;
  /** The latest check began at this time, and applies to the calls before `checkedUpTo`. */
  checkedMs: number;
  checkedUpTo: number;
}

export class ConnectChecker {
  readonly #proxy: ProxyContext;
  readonly #queues = new Map<string, Queue>();
  /**
   * By destination, the endpoint that replied first to a recent scan. It is probed alone, so the
   * cost of a check does not grow with the service.
   */
  readonly #preferred = new Map<string, DialTarget>();
  #preferredIn: MeshView | undefined;
  #preferredUntilMs = 0;

  constructor(proxy: ProxyContext) {
    this.#proxy = proxy;
  }

  /**
   * Reports the result of a check that started after this call. Concurrent calls of one client
   * for one destination share a check.
   */
  check(pending: PendingConnect, report: OnConnectResult): void {
    const { view, deps } = this.#proxy;
    const { from, to, isLocal } = pending;
    const likely = view && likelyClient(this.#proxy, view, pending);
    const client = likely?.identity ?? "";
    const workload = likely && workloadOf(likely);
    const call = { from, to, isLocal, client, group: workload && deps.scheduler.groupOf(workload) };
    // Routing rules and firewalls may treat this host's addresses differently.
    const source = isLocal ? from.address : "";
    const key = `${client} ${source} ${to.address} ${to.port}`;
    let queue = this.#queues.get(key);
    if (queue === undefined) {
      queue = { call, waiting: [], first: 0, checkedMs: Number.NEGATIVE_INFINITY, checkedUpTo: 0 };
      this.#queues.set(key, queue);
    }
    queue.waiting.push(report);
    if (this.#proxy.context.nowMs() - queue.checkedMs >= ROUND_MS)
      this.#serveSoon(key, queue, call);
  }

  /** False if check() would report `up` for a local client without trying any endpoint. */
  canCheck(pending: PendingConnect): boolean {
    return typeof this.#dialsFrom(pending) === "object";
  }

  /** A call that waits for a dead host would find its replacement only with its next SYN, up to seconds later. */
  onSnapshotChanged(): void {
    const nowMs = this.#proxy.context.nowMs();
    for (const [key, queue] of this.#queues)
      if (nowMs - queue.checkedMs >= ROUND_MS) this.#serveSoon(key, queue, queue.call);
  }

  /** The check starts after this loop iteration's events, so that it covers all of their SYNs. */
  #serveSoon(key: string, queue: Queue, call: Call): void {
    queue.checkedMs = this.#proxy.context.nowMs();
    queue.checkedUpTo = Number.POSITIVE_INFINITY;
    const { scheduler, http2 } = this.#proxy.deps;
    const previous = scheduler.enter(call.group ?? scheduler.root);
    http2.soon(() => this.#serve(key, queue, call));
    scheduler.enter(previous);
  }

  #serve(key: string, queue: Queue, call: Call): void {
    const upTo = queue.first + queue.waiting.length;
    queue.checkedUpTo = upTo;
    this.#check(key, call, (result) => {
      if (upTo <= queue.first) return; // a later check has finished first
      const reports = queue.waiting.splice(0, upTo - queue.first);
      queue.first = upTo;
      if (queue.waiting.length === 0) this.#queues.delete(key);
      else if (queue.checkedUpTo === upTo) this.#serveSoon(key, queue, call);
      this.#reportInSlices(reports, result, call);
    });
  }

  /** The kernel continues each handshake within its verdict, so many verdicts are long work. */
  #reportInSlices(reports: OnConnectResult[], result: ConnectResult, call: Call): void {
    const { scheduler } = this.#proxy.deps;
    do reports.shift()?.(result);
    while (reports.length > 0 && !scheduler.isSliceUsed);
    if (reports.length > 0)
      scheduler.enqueue(call.group ?? scheduler.root, () =>
        this.#reportInSlices(reports, result, call),
      );
  }

  /** May report twice. The first result counts. */
  #check(key: string, call: Call, done: OnConnectResult): void {
    const { view, context, deps } = this.#proxy;
    const nowMs = context.nowMs();
    if (view !== this.#preferredIn || nowMs >= this.#preferredUntilMs) {
      this.#preferred.clear();
      this.#preferredIn = view;
      this.#preferredUntilMs = nowMs + PREFERRED_MS;
    }
    const preferred = this.#preferred.get(key);
    if (preferred === undefined) {
      this.#scan(key, call, done, nowMs);
      return;
    }
    let isScanning = false;
    const scan = (): void => {
      isScanning = true;
      this.#preferred.delete(key);
      this.#scan(key, call, done, nowMs);
    };
    const timer = deps.wheel.after(ROUND_MS, scan);
    this.#probeOne(preferred, call, (result) => {
      timer.cancel();
      if (result === "up") done(result);
      else if (!isScanning) scan();
    });
  }

  #scan(key: string, call: Call, done: OnConnectResult, startMs: number): void {
    const { view, context, deps } = this.#proxy;
    const isElsewhere = call.isLocal || this.#isOfContainer(call);
    const dials = isElsewhere ? this.#dialsFrom(call) : this.#dialsOfApp(call);
    // No firewall rule can return "unreachable" to a remote client.
    const report: OnConnectResult = (result) =>
      done(result === "unreachable" && !call.isLocal ? "refused" : result);
    const scanAfter = (delayMs: number) =>
      deps.wheel.after(delayMs, () => this.#scan(key, call, done, startMs));
    let isSkewed = false;
    const probeOne = (dial: DialTarget, onResult: OnConnectResult): void =>
      this.#probeOne(dial, call, (result, reply) => {
        const mayChange = this.#mayBeSkew(call, result, reply, startMs);
        isSkewed ||= mayChange;
        onResult(mayChange ? "refused" : result);
      });
    if (dials === "unresolved" && context.nowMs() - startMs < LOOKUP_WAIT_MS)
      scanAfter(LOOKUP_POLL_MS);
    else if (dials === undefined || dials === "unresolved") report("up");
    else if (dials.length === 0) report("refused");
    else
      new EndpointScan(dials, probeOne, context).start((result, listening) => {
        if (listening !== undefined && dials.length > 1 && view === this.#preferredIn)
          this.#preferred.set(key, listening);
        if (isSkewed && result === "refused") scanAfter(REDIAL_PAUSE_MS);
        else report(result);
      });
  }

  /** True if the two agents may only have learned of a new or deleted Workload at different times. */
  #mayBeSkew(
    { to }: Call,
    result: ConnectResult,
    reply: AgentReply | undefined,
    startMs: number,
  ): boolean {
    const { context, viewSinceMs } = this.#proxy;
    const nowMs = context.nowMs();
    if (nowMs - startMs >= UPDATE_MS_MAX) return false;
    // An agent ends the handshake for an unknown workload, but for many other reasons too.
    const isRejected = reply === "none" && result === "up";
    // This host may have just learned of a Workload, or may soon reach the address without the mesh.
    const mayPass = nowMs - viewSinceMs < UPDATE_MS_MAX || !isVirtual(to.address);
    return reply === "not_declared" || (isRejected && mayPass);
  }

  #probeOne(
    target: DialTarget,
    { isLocal, from, to, client }: Call,
    report: (result: ConnectResult, reply?: AgentReply) => void,
  ): void {
    const source = programSource(from.address, to.address, this.#proxy.deps);
    const dial = isLocal ? { ...target, source } : target;
    if (dial.is === "plain") probe(this.#proxy.context, dial, report);
    else queryAgent(this.#proxy.context, dial, client, report);
  }

  /**
   * True for a container's connection to another host. Other non-local connections are held only if
   * they go to apps on this host.
   */
  #isOfContainer({ to }: PendingConnect): boolean {
    const { view } = this.#proxy;
    if (view === undefined || view.ownPortAt(to) !== undefined) return false;
    return isVirtual(to.address) || resolveDestination(view, to).is !== "unknown";
  }

  #dialsOfApp({ from, to }: PendingConnect): readonly DialTarget[] | undefined {
    const { view } = this.#proxy;
    if (view === undefined) return undefined;
    // Treat it as a connection from a container, so that a neighbouring container replies to this
    // host.
    const arrival = { is: "plain", ...to, caller: view.client(undefined).identity } as const;
    const inbound = inboundFor(view, arrival);
    return inbound && [appTarget(inbound, arrival, from)];
  }

  /**
   * Returns the targets of which at least one must listen. Undefined: the agent responds itself, or
   * cannot check.
   */
  #dialsFrom(call: PendingConnect): Dials {
    const { view } = this.#proxy;
    const { to } = call;
    if (view === undefined) return undefined;
    const own = view.ownPortAt(to);
    if (own !== undefined) return [ownApp(view, own, to.address, call.from.address)];
    const client = view.client(undefined);
    const destination = resolveDestination(view, to);
    if (destination.is === "service") return this.#dialsOfPort(client, destination.port, call);
    if (destination.is === "endpoint") {
      const target = endpointPlan(client, destination.endpoint, to.address)?.pinned;
      return target && this.#dialsTo([target]);
    }
    if (view.isMeshOnly(to)) return [];
    return client.outboundPolicy === "registry_only"
      ? undefined
      : this.#dialsOfOriginal(client, call);
  }

  #dialsOfOriginal(client: ClientView, call: PendingConnect): Dials {
    const { from, to } = call;
    if (!isVirtual(to.address)) return [originalOf(call)];
    const cluster = this.#proxy.passThrough(client, to, from.address);
    cluster.pick([]); // starts or continues the resolution of its name
    return cluster.isAwaitingNames ? "unresolved" : this.#dialsTo(cluster.view.targets);
  }

  #dialsOfPort(client: ClientView, port: ServicePort, call: PendingConnect): Dials {
    const destinations = destinationsOf(client, port);
    const targets = new Set<Target>();
    for (const { cluster: index } of destinations ?? []) {
      const cluster = index === undefined ? undefined : client.cluster(index);
      if (index === undefined || cluster === undefined || cluster.isAwaitingNames) return undefined;
      const known = client.mesh.snapshot.clusters[index];
      if (known !== undefined && goesToOriginal(known, call.to))
        return this.#dialsOfOriginal(client, call);
      for (const target of cluster.view.targets) targets.add(target);
    }
    // A route may have no endpoints on purpose. An HTTP client then gets an error response.
    if (targets.size === 0 && port.protocol === "http") return undefined;
    return destinations && this.#dialsTo([...targets]);
  }

  #dialsTo(targets: readonly Target[]): readonly DialTarget[] | undefined {
    const { slots } = this.#proxy.deps;
    const isHostDown = ({ endpoint }: Target): boolean => isDown(slots, endpoint);
    // Hosts that gossip reports as down are probed last.
    const inOrder = [...targets.filter((one) => !isHostDown(one)), ...targets.filter(isHostDown)];
    const dials = inOrder.map((target) => this.#dialTo(target));
    return dials.every((dial) => dial !== undefined) ? dials : undefined;
  }

  /** Returns undefined if the endpoint's host has no Ironmesh agent to query. */
  #dialTo({ endpoint, dialOpaque }: Target): DialTarget | undefined {
    const { view } = this.#proxy;
    const own = view?.ownPortAt(endpoint);
    if (view !== undefined && own !== undefined) return ownApp(view, own, endpoint.address);
    if (dialOpaque.is === "plain") return dialOpaque;
    // With a gateway in between, a timeout could be the fault of the gateway or of the endpoint.
    if (dialOpaque.crossNetwork !== undefined) return undefined;
    return isIstioPeer(endpoint) ? undefined : { ...dialOpaque, alpn: ALPN_CONNECT_CHECK };
  }
}

/**
 * The dial target of a local app for clients on this host. Their traffic also counts as mesh
 * traffic.
 */
const ownApp = (view: MeshView, at: InboundAt, address: string, from = address): DialTarget =>
  appTarget({ view, at }, { is: "mesh", serverName: "", alpn: "", at: address }, { address: from });

const originalOf = ({ from, to }: PendingConnect): DialTarget => ({
  is: "plain",
  ...to,
  source: from.address,
});

/**
 * Returns every destination that a connection to this port may be routed to. Undefined: some
 * requests get a response without any server.
 */
function destinationsOf(
  { mesh: { tables }, workload }: ClientView,
  port: ServicePort,
): readonly Destination[] | undefined {
  const destinations: Destination[] = [];
  if (port.protocol !== "tcp") {
    for (const { action } of tables.httpRoutesFor(workload, port)) {
      if (action.is !== "forward" || action.fault?.abort !== undefined) return undefined;
      destinations.push(...action.destinations);
    }
  }
  if (port.protocol === "http") return destinations;
  const named = tables.tlsRoutesFor(workload, port);
  const routes = named.length > 0 ? named : tables.tcpRoutesFor(workload, port);
  return [...destinations, ...routes.flatMap((route) => route.destinations)];
}

/** Probes endpoints in order, a few at a time, until one is up. */
class EndpointScan {
  readonly #dials: readonly DialTarget[];
  readonly #probeOne: (dial: DialTarget, done: OnConnectResult) => void;
  readonly #context: ThreadContext;
  #next = 0;
  #inFlight = 0;
  #isDone = false;
  /** The result to report if no endpoint is up. */
  #worst: ConnectResult = "unreachable";

  constructor(
    dials: readonly DialTarget[],
    probeOne: (dial: DialTarget, done: OnConnectResult) => void,
    context: ThreadContext,
  ) {
    this.#dials = dials;
    this.#probeOne = probeOne;
    this.#context = context;
  }

  /** `listening` is the endpoint that replied first, if any did. */
  start(report: (result: ConnectResult, listening?: DialTarget) => void): void {
    const deadline = this.#context.deadline(() =>
      finish(this.#next < this.#dials.length ? "up" : "silent"),
    );
    const finish = (result: ConnectResult, listening?: DialTarget): void => {
      if (this.#isDone) return;
      this.#isDone = true;
      deadline.cancel();
      report(result, listening);
    };
    deadline.set(this.#context.nowMs() + PROBE_TIMEOUT_MS);
    const more = (): void => {
      while (!this.#isDone && this.#inFlight < CONCURRENT_PROBES) {
        const dial = this.#dials[this.#next];
        if (dial === undefined) break;
        this.#next++;
        this.#inFlight++;
        this.#probeOne(dial, (result) => {
          this.#inFlight--;
          if (result === "up") finish("up", dial);
          else this.#recordFailure(result);
          more();
        });
      }
      if (this.#inFlight === 0) finish(this.#worst);
    };
    more();
  }

  /** A silent endpoint may be up behind an outage, so the client must keep retransmitting. */
  #recordFailure(result: ConnectResult): void {
    if (result === "silent" || this.#worst === "unreachable") this.#worst = result;
  }
}
