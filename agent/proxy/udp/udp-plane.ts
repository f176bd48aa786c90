// One thread's datagrams: those that the redirect brings to its listeners, and the sessions of its peers. It goes by the same snapshot,
// clusters, policy and counters as connections do (data-plane.ts).
import { Crowd } from "../../base/fair-set.ts";
import type { AskedDatagram, CapturedDatagram, DatagramNetwork } from "../../base/net/datagrams.ts";
import type { Stream } from "../../base/net/net.ts";
import { callerOfProgram } from "../connection/callers.ts";
import { arrivesUnproven, byPeerAuthentication, deniedAt } from "../context/arrival.ts";
import type { Plane, Refused } from "../context/proxy-context.ts";
import { arrivalOf, udpInboundFor, udpWayFor } from "./destination.ts";
import { FlowTable } from "./flow-table.ts";
import { GatewayFlows } from "./gateway-flows.ts";
import type { InboundFlow } from "./inbound-flow.ts";
import { InboundSession } from "./inbound-session.ts";
import { OutboundFlow } from "./outbound-flow.ts";
import { OutsiderFlows } from "./plaintext-flows.ts";
import { SessionBook } from "./session-pool.ts";
import {
  claimFlow,
  type DropReason,
  Drops,
  releaseFlow,
  UDP_BOUNDS,
  type UdpBounds,
  type UdpContext,
} from "./udp-context.ts";

/** Looks for idle flows so often, as a share of what they may be idle. */
const SWEEPS = 4;
/** A peer dials anew and then waits lingerMs itself. Less than the process stays for (Upgrade's LINGER_MS). */
const HAND_OVER_LINGERS = 2;
/** In the place of a listener's port: containers that call as their host. */
const NO_WORKLOAD = 0;

export interface UdpPlaneConfig {
  readonly meshPort: number;
  readonly bounds?: UdpBounds;
}

export class UdpPlane {
  readonly #plane: Plane;
  readonly #udp: UdpContext;
  readonly #config: UdpPlaneConfig;
  readonly #sessions: SessionBook;
  /** By the host they come from. */
  readonly #accepted: Crowd<InboundSession>;
  /** By the listener's port: one workload's flows push out its own only. */
  readonly #flows = new Map<number, FlowTable<string, OutboundFlow>>();
  readonly #outsiders: OutsiderFlows;
  readonly #gateways: GatewayFlows;

  constructor(config: UdpPlaneConfig, plane: Plane, datagrams: DatagramNetwork) {
    const bounds = config.bounds ?? UDP_BOUNDS;
    this.#plane = plane;
    this.#config = config;
    this.#udp = { plane, datagrams, drops: new Drops(plane), bounds };
    this.#accepted = new Crowd(bounds.acceptedMax);
    this.#sessions = new SessionBook(this.#udp);
    this.#outsiders = new OutsiderFlows(this.#udp);
    this.#gateways = new GatewayFlows(this.#udp, this.#sessions, (reason, what) =>
      this.#refuse(reason, what),
    );
    this.#sweepLater();
  }

  #sweepLater(): void {
    const { flowIdleMs } = this.#udp.bounds;
    const look = this.#plane.context.deadline(() => {
      const nowMs = this.#plane.context.nowMs();
      look.set(nowMs + flowIdleMs / SWEEPS);
      for (const table of this.#flows.values()) table.endIdle(nowMs - flowIdleMs);
      for (const session of this.#accepted.all()) session.flows.endIdle(nowMs - flowIdleMs);
      this.#outsiders.endIdle(nowMs - flowIdleMs);
      this.#gateways.endIdle(nowMs - flowIdleMs);
      this.#sessions.sweep(nowMs);
    });
    look.set(this.#plane.context.nowMs() + flowIdleMs / SWEEPS);
  }

  /** A datagram of a local program, by a workload's own listener (index into snapshot.workloads); undefined: a process of none. */
  takeOutbound(datagram: CapturedDatagram, listener: number, workload: number | undefined): void {
    const table = this.#tableOf(listener);
    const key = datagram.flowKey;
    const flow = table.get(key) ?? this.#newFlow(datagram, table, workload);
    flow?.take(datagram.bytes, datagram.start, datagram.end);
  }

  #tableOf(listener: number): FlowTable<string, OutboundFlow> {
    const known = this.#flows.get(listener);
    if (known !== undefined) return known;
    const made = new FlowTable<string, OutboundFlow>(this.#udp.bounds.flowsMax);
    this.#flows.set(listener, made);
    return made;
  }

  #newFlow(
    datagram: CapturedDatagram,
    table: FlowTable<string, OutboundFlow>,
    workload: number | undefined,
  ): OutboundFlow | undefined {
    const { from, to: original } = datagram;
    const { view } = this.#plane;
    if (view === undefined) return this.#refuse("no_snapshot", { destination: original });
    if (this.#plane.isListener(original.port)) return this.#refuseDialler(datagram);
    const client = view.client(workload);
    const { identity } = client;
    const way = udpWayFor(this.#plane, client, original);
    const about = { destination: original, identity, address: from.address };
    if (way === undefined) return this.#refuse("not_declared", about);
    const caller = callerOfProgram(this.#plane.context.shares, client);
    if (!claimFlow(this.#udp, caller, table)) return this.#refuse("too_many", about);
    if (!way.cluster.claimConnection()) {
      releaseFlow(this.#udp, caller);
      return this.#refuse("overflow", about);
    }
    const ends = { id: this.#sessions.newFlow(), from, original, caller };
    const flow = new OutboundFlow(this.#udp, this.#sessions, client, way, ends);
    table.add(datagram.flowKey, flow);
    return flow;
  }

  /** A plaintext datagram from another host to a UDP port of a workload. */
  takePlain(datagram: CapturedDatagram): void {
    const flow = this.#outsiders.get(datagram.flowKey) ?? this.#newOutsider(datagram);
    flow?.take(datagram.bytes, datagram.start, datagram.end);
  }

  /** Of a client from outside, to a port that the agent serves as a gateway. */
  takeAsked(datagram: AskedDatagram): void {
    this.#gateways.take(datagram);
  }

  /** Of a container of this host, as Plane.acceptContainer() has connections. */
  takeContainer(datagram: CapturedDatagram): void {
    const { view, containers } = this.#plane;
    const { address } = datagram.from;
    if (view === undefined || containers.isKnown(view, address)) this.#takeContainer(datagram);
    else {
      const { flowKey, from, to, bytes, start, end } = datagram;
      const kept = {
        flowKey,
        from,
        to,
        bytes: bytes.slice(start, end),
        start: 0,
        end: end - start,
      };
      containers.wait(address, () => this.#takeContainer(kept));
    }
  }

  #takeContainer(datagram: CapturedDatagram): void {
    const { view, containers } = this.#plane;
    const workload = view && containers.workloadOf(view, datagram.from.address);
    if (view?.ownPortAt(datagram.to, true) === undefined) {
      // Another container may have the address by now: it then has another table.
      const { outboundPort = NO_WORKLOAD } = view?.snapshot.workloads[workload ?? -1] ?? {};
      this.takeOutbound(datagram, outboundPort, workload);
      return;
    }
    const { identity } = view.client(workload);
    const known = this.#outsiders.get(datagram.flowKey);
    if (known !== undefined && known.caller.identity !== identity) known.end();
    const flow = this.#outsiders.get(datagram.flowKey) ?? this.#newOutsider(datagram, identity);
    flow?.take(datagram.bytes, datagram.start, datagram.end);
  }

  #newOutsider(datagram: CapturedDatagram, identity?: string): InboundFlow | undefined {
    const { from, to: destination } = datagram;
    const { address } = from;
    const { view } = this.#plane;
    if (this.#plane.isListener(destination.port)) return this.#refuseDialler(datagram);
    const inbound = view && udpInboundFor(view, { is: "plain", ...destination });
    if (inbound === undefined) return this.#refuse("not_declared", { destination, address });
    if (arrivesUnproven({ identity, address }, inbound.at.port))
      return this.#refuse("plaintext_to_strict", {
        ...deniedAt(inbound),
        ...byPeerAuthentication(inbound),
        address,
      });
    const flow = this.#outsiders.begin(datagram, inbound, identity);
    return flow ?? this.#refuse("too_many", { destination, address });
  }

  #refuseDialler({ from, to }: CapturedDatagram): undefined {
    this.#plane.listenerDialled.add();
    return this.#refuse("listener_dialled", { destination: to, address: from.address });
  }

  /** Counts and notes it. */
  #refuse(reason: DropReason, what: Refused & { readonly address?: string }): undefined {
    const { identity, address = "", ...about } = what;
    this.#udp.drops.add(reason);
    this.#plane.deps.decisions.note({
      cause: "connection",
      by: reason,
      workload: undefined,
      service: undefined,
      destination: { address: "", port: 0 },
      ...about,
      caller: { identity, address },
      request: undefined,
    });
    return undefined;
  }

  /** A peer's session; stream.mesh is set, its identity proven. */
  acceptMesh(stream: Stream): void {
    const serverName = stream.mesh?.serverName ?? "";
    const { view } = this.#plane;
    const inbound = view && udpInboundFor(view, arrivalOf(stream));
    const { peerAddress } = stream;
    const room = this.#accepted.makeRoom(peerAddress, ({ flows }) => flows.size === 0);
    const isFull = room === "none";
    if (inbound === undefined || isFull) {
      const reason = inbound !== undefined ? "too_many" : view ? "not_declared" : "no_snapshot";
      this.#plane.refuse(stream, reason, { destination: { address: serverName, port: 0 } });
      return;
    }
    if (typeof room === "object") {
      this.#udp.drops.add("too_many");
      room.ends.end();
    }
    const session = new InboundSession(this.#udp, inbound, stream, {
      meshPort: this.#config.meshPort,
      onOver: (over) => this.#accepted.delete(peerAddress, over),
    });
    this.#accepted.add(peerAddress, session);
  }

  /** Sessions that peers have here. */
  get accepted(): number {
    return this.#accepted.size;
  }

  /** Call it after Plane.swap(). */
  swap(): void {
    const { view } = this.#plane;
    if (view === undefined) return;
    const ports = new Set(view.snapshot.workloads.map(({ outboundPort }) => outboundPort));
    for (const [listener, table] of this.#flows) {
      table.endIf((flow) => !flow.refresh());
      if (!ports.has(listener) && table.size === 0) this.#flows.delete(listener);
    }
    for (const session of this.#accepted.all())
      session.refresh(udpInboundFor(view, session.arrival));
    this.#outsiders.refresh(view);
    this.#gateways.refresh(view);
  }

  /** Local identities whose certificates were replaced: keys end with them. */
  renewed(identities: ReadonlySet<string>): void {
    this.#sessions.renew(identities);
    for (const session of this.#accepted.all())
      if (identities.has(session.identity)) session.renew();
  }

  hostsChanged(): void {
    for (const table of this.#flows.values()) for (const flow of table.all()) flow.hostsChanged();
    this.#gateways.hostsChanged();
  }

  /** Another process reads our listeners and accepts sessions from now on. Peers are asked to dial it, and speak by the old keys until
   *  they have; answers under way come to where their questions were sent from. */
  handOver(): void {
    const { context } = this.#plane;
    this.#sessions.retireAll();
    for (const session of this.#accepted.all()) session.renew();
    const end = context.deadline(() => this.close());
    end.set(context.nowMs() + this.#udp.bounds.lingerMs * HAND_OVER_LINGERS);
  }

  /** Flows end with their log lines; peers and programs begin anew with whoever serves then. */
  close(): void {
    for (const table of this.#flows.values()) table.endAll();
    this.#outsiders.endAll();
    this.#gateways.endAll();
    this.#sessions.closeAll();
    for (const session of this.#accepted.all()) session.end();
  }
}
