// UDP flows of external clients at a gateway port. All datagrams from one client address and port
// form a flow. It is authorized when it starts and at each snapshot change, and its route sends it
// to one backend.
import type { DirectDatagram, IpFields, ReplySender } from "#agent/base/net/datagrams.ts";
import { pickDestination, tcpRouteIn } from "#agent/policy/lookup/match-route.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import { externalCaller } from "#agent/proxy/connection/callers.ts";
import type { Inbound } from "#agent/proxy/context/arrival.ts";
import { inboundOf } from "#agent/proxy/context/gateway-listener.ts";
import { ingressMetrics } from "#agent/proxy/context/ingress-metrics.ts";
import type { ClientView, MeshView } from "#agent/proxy/context/mesh-view.ts";
import type { Refused } from "#agent/proxy/context/proxy-context.ts";
import { refusalOf } from "#agent/proxy/inbound/tcp.ts";
import { FlowAffinity } from "#agent/proxy/udp/flow-file/flow-affinity.ts";
import type { SavedFlow } from "#agent/proxy/udp/flow-file/saved-flows.ts";
import type { SessionPool } from "#agent/proxy/udp/session/session-pool.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import type { UdpPlan } from "./destination.ts";
import { FlowLimit } from "./flow-limit.ts";
import { type Flow, FlowTable } from "./flow-table.ts";
import { OutboundFlow } from "./outbound-flow.ts";
import { claimFlow, type DropReason, releaseFlow, type UdpContext } from "./udp-context.ts";

type Refuse = (reason: DropReason, what: Refused & { readonly address: string }) => undefined;

export class GatewayFlows {
  readonly #udp: UdpContext;
  readonly #sessions: SessionPool;
  readonly #flows: FlowTable<string, GatewayFlow>;
  /** A separate table, so that denied clients cannot evict others. */
  readonly #refused: FlowTable<string, RefusedFlow>;

  readonly #refuse: Refuse;

  /** `refuse` counts a dropped datagram and records a decision. */
  constructor(udp: UdpContext, sessions: SessionPool, refuse: Refuse) {
    this.#udp = udp;
    this.#refuse = refuse;
    this.#sessions = sessions;
    this.#flows = new FlowTable(udp.bounds.flowsMax);
    this.#refused = new FlowTable(udp.bounds.flowsMax);
  }

  take(datagram: DirectDatagram): void {
    const key = datagram.flowKey;
    const flow = this.#flows.get(key) ?? this.#refused.get(key) ?? this.#begin(key, datagram);
    flow?.take(datagram.bytes, datagram.start, datagram.end, datagram.ipFields);
  }

  /** Authorizes and routes a flow of the previous process like a new one. */
  restore(saved: SavedFlow, sender: ReplySender): OutboundFlow | undefined {
    const { flowKey: key, from, to } = saved;
    if ((this.#flows.get(key) ?? this.#refused.get(key)) === undefined)
      this.#begin(key, { from, to, replySender: () => sender }, true);
    return this.#flows.get(key)?.onward;
  }

  #begin(
    key: string,
    datagram: Pick<DirectDatagram, "from" | "to" | "replySender">,
    isRestored = false,
  ): GatewayFlow | RefusedFlow | undefined {
    const { proxy } = this.#udp;
    const { from, to } = datagram;
    const { view } = proxy;
    const inbound = view && gatewayInboundAt(view, to.port);
    const about = { destination: to, address: from.address };
    if (view === undefined) return this.#refuse("no_snapshot", about);
    if (inbound === undefined) return this.#refuse("not_declared", about);
    const caller: Caller = { identity: undefined, address: from.address };
    const client = view.client(inbound.at.workload);
    const ingress = ingressMetrics(proxy, { client, clientInfo: { listenAddress: to } }, "udp");
    const isDenied = refusalOf(proxy, inbound, caller, undefined, true) !== undefined;
    ingress?.countConnection(isDenied ? "denied" : "accepted");
    if (isDenied) return this.#remember(key, "denied");
    const fail = (reason: DropReason): undefined => {
      ingress?.countConnection("failed");
      return this.#refuse(reason, about);
    };
    const affinity = new FlowAffinity(this.#udp, client.identity, from, to);
    const plan = this.#planFor(client, to.port, (name) => affinity.hasCluster(name));
    if (plan === undefined) {
      this.#remember(key, "no_route");
      return fail("no_route");
    }
    const share = externalCaller(proxy.context.shares, { peerAddress: from.address });
    if (!claimFlow(this.#udp, share, this.#flows, isRestored)) return fail("connection_limit");
    if (!plan.cluster.claimConnection()) {
      releaseFlow(this.#udp, share);
      return fail("overflow");
    }
    const onward = new OutboundFlow(this.#udp, this.#sessions, client, plan, {
      from,
      original: to,
      caller: share,
      affinity,
      gatewayClient: {
        ingress,
        replySender: datagram.replySender(),
        replan: (now, before) => this.#planFor(now, to.port, (name) => name === before.view.name),
      },
    });
    const limit = new FlowLimit(proxy, inbound, caller);
    const flow = new GatewayFlow(
      this.#udp,
      { key, port: to.port, caller, as: client.identity },
      limit,
      onward,
    );
    this.#flows.add(key, flow);
    return flow;
  }

  /** Remembers a rejected flow, so that it costs one decision instead of one per datagram. */
  #remember(key: string, reason: DropReason): RefusedFlow {
    const flow = new RefusedFlow(this.#udp, reason);
    this.#refused.add(key, flow);
    return flow;
  }

  /** The flow stays in its current cluster if the route still includes that. */
  #planFor(
    client: ClientView,
    port: number,
    isCurrent: (cluster: string) => boolean,
  ): UdpPlan | undefined {
    const routes = gatewayAt(client.mesh, port)?.routes ?? [];
    const route = tcpRouteIn(routes, "");
    if (route === undefined) return undefined;
    const clusterOf = ({ cluster }: { readonly cluster: number | undefined }) =>
      cluster === undefined ? undefined : client.cluster(cluster);
    const picked = (): UpstreamCluster | undefined => {
      const chance = this.#udp.proxy.deps.random.unit();
      const destination = pickDestination(route.destinations, chance);
      return destination && clusterOf(destination);
    };
    const current = route.destinations.map(clusterOf).find((to) => to && isCurrent(to.view.name));
    const cluster = current ?? picked();
    return cluster && { cluster, pinned: undefined, route: route.name };
  }

  /** Applies a new snapshot. */
  refresh(view: MeshView): void {
    this.#refused.endAll(); // the next datagram of each flow is evaluated again
    this.#flows.endIf((flow) => {
      const outcome = flow.refresh(gatewayInboundAt(view, flow.port));
      if (outcome === "refused") this.#remember(flow.key, "denied");
      return outcome !== "active";
    });
  }

  get onward(): readonly OutboundFlow[] {
    return this.#flows.all().map(({ onward }) => onward);
  }
  entries(): (readonly [string, OutboundFlow])[] {
    return this.#flows.all().map(({ key, onward }) => [key, onward] as const);
  }
  endIdle(beforeMs: number): void {
    this.#flows.endIdle(beforeMs);
    this.#refused.endIdle(beforeMs);
  }
  endAll(): void {
    this.#flows.endAll();
    this.#refused.endAll();
  }
}

const gatewayAt = ({ snapshot }: MeshView, port: number) =>
  snapshot.udpGateways?.find(({ at }) => at.appPort === port);

function gatewayInboundAt(view: MeshView, port: number): Inbound | undefined {
  const gateway = gatewayAt(view, port);
  return gateway && inboundOf({ view, gateway });
}

interface FlowKey {
  readonly key: string;
  readonly port: number;
  readonly caller: Caller;
  /** The gateway's identity, under which the flow is forwarded. */
  readonly as: string;
}

class GatewayFlow implements Flow {
  readonly key: string;
  readonly port: number;
  readonly onward: OutboundFlow;
  readonly #udp: UdpContext;
  readonly #caller: Caller;
  readonly #as: string;
  readonly #limit: FlowLimit;

  constructor(udp: UdpContext, flowKey: FlowKey, limit: FlowLimit, onward: OutboundFlow) {
    this.key = flowKey.key;
    this.port = flowKey.port;
    this.onward = onward;
    this.#udp = udp;
    this.#caller = flowKey.caller;
    this.#as = flowKey.as;
    this.#limit = limit;
  }

  get lastMs(): number {
    return this.onward.lastMs;
  }
  get isOver(): boolean {
    return this.onward.isOver;
  }

  take(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    if (this.#limit.refuses(this.#udp.proxy.context.nowMs())) this.#udp.drops.add("rate_limited");
    else this.onward.take(bytes, start, end, ipFields);
  }

  refresh(inbound: Inbound | undefined): "active" | "refused" | "over" {
    if (inbound === undefined || inbound.workload.identity !== this.#as) return "over";
    if (refusalOf(this.#udp.proxy, inbound, this.#caller, undefined, false) !== undefined)
      return "refused";
    this.#limit.update(inbound);
    return this.onward.refresh() ? "active" : "over";
  }

  end(): void {
    this.onward.end(this.#limit.decision);
  }
}

class RefusedFlow implements Flow {
  readonly isOver = false;
  lastMs = 0;
  readonly #udp: UdpContext;
  readonly #reason: DropReason;

  constructor(udp: UdpContext, reason: DropReason) {
    this.#udp = udp;
    this.#reason = reason;
  }

  take(): void {
    this.lastMs = this.#udp.proxy.context.nowMs();
    this.#udp.drops.add(this.#reason);
  }
  end(): void {}
}
