// The UDP proxy of one thread: handles the datagrams that the redirect delivers to its listeners,
// and the sessions of peers. It uses the same snapshot, clusters, policies and counters as
// connections (acceptor.ts).
import { FairSet } from "#agent/base/fair-set.ts";
import {
  type CapturedDatagram,
  type ContinuedFlow,
  copyOf,
  type DatagramNetwork,
  type DirectDatagram,
  type ReplyCandidate,
  type ReplyEnds,
  type ReplySender,
  type SessionName,
  type SessionRekey,
} from "#agent/base/net/datagrams.ts";
import { isVirtual } from "#agent/base/net/ip-text.ts";
import { assignGroup, type Stream } from "#agent/base/net/net.ts";
import type { SharedFile } from "#agent/base/shared-file.ts";
import { violatesStrictMtls } from "#agent/policy/authz/authorize.ts";
import { callerOfProgram } from "#agent/proxy/connection/callers.ts";
import { byPeerAuthentication, deniedAt } from "#agent/proxy/context/arrival.ts";
import type { ProxyContext, Refused } from "#agent/proxy/context/proxy-context.ts";
import {
  endpointConnection,
  outboundConnection,
} from "#agent/proxy/context/recorded-connection.ts";
import { FlowAffinity } from "#agent/proxy/udp/flow-file/flow-affinity.ts";
import { type SavedFlow, SavedFlows } from "#agent/proxy/udp/flow-file/saved-flows.ts";
import { InboundSession } from "#agent/proxy/udp/session/inbound-session.ts";
import { SessionPool } from "#agent/proxy/udp/session/session-pool.ts";
import { arrivalOf, servedInbound, udpPlanFor, undeclaredPlanFor } from "./destination.ts";
import { FlowTable } from "./flow-table.ts";
import { GatewayFlows } from "./gateway-flows.ts";
import type { InboundFlow } from "./inbound-flow.ts";
import { OutboundFlow } from "./outbound-flow.ts";
import { PlaintextFlows } from "./plaintext-flows.ts";
import {
  claimFlow,
  type DropReason,
  Drops,
  releaseFlow,
  UDP_BOUNDS,
  type UdpBounds,
  type UdpContext,
} from "./udp-context.ts";

/** Number of scans for idle flows per idle timeout. */
const SWEEPS = 4;
/**
 * Hand-over time in units of lingerMs: a peer redials and then lingers itself. It is shorter than
 * the time that the old process stays (Upgrade's LINGER_MS).
 */
const HAND_OVER_LINGERS = 2;
/** Used instead of a listener port for containers that have their host's identity. */
const NO_WORKLOAD = 0;
/** Bounds the addressed replies that queue for the main thread. Each counts as at least 1 KiB. */
const RELAYED_BYTES_PER_SECOND = 8 << 20;

export interface UdpPlaneConfig {
  readonly meshPort: number;
  readonly bounds?: UdpBounds;
  /** See file-record.ts. Absent: no other process or thread continues the flows. */
  readonly flowFile?: SharedFile;
  /** Passes keys to rekey() of the other threads. Absent: there are none. */
  readonly rekeyElsewhere?: (rekey: SessionRekey) => void;
  /** Calls endSession() of the other threads. Absent: there are none. */
  readonly endElsewhere?: (name: SessionName) => void;
  /** Calls onContinuedElsewhere() of the other threads. Absent: there are none. */
  readonly announceFlow?: (flow: ContinuedFlow) => void;
  /** Reports whether datagrams return from a peer's mesh port, given as `address:port`. */
  readonly reportPath?: (peer: string, isBlocked: boolean) => void;
  /** Passes an addressed reply to the main thread, which selects its peer. */
  readonly routeReply?: (reply: CapturedDatagram) => void;
}

export class UdpPlane {
  readonly #proxy: ProxyContext;
  readonly #udp: UdpContext;
  readonly #config: UdpPlaneConfig;
  readonly #sessions: SessionPool;
  /** Accepted sessions, grouped by the peer's host. */
  readonly #accepted: FairSet<InboundSession>;
  /** One table per listener port, so that a workload's flows evict only its own. */
  readonly #flows = new Map<number, FlowTable<string, OutboundFlow>>();
  readonly #plaintextFlows: PlaintextFlows;
  readonly #gateways: GatewayFlows;
  #saved: SavedFlows | undefined;
  #isStopped = false;
  #relayed = { second: 0, bytes: 0 };

  constructor(config: UdpPlaneConfig, proxy: ProxyContext, datagrams: DatagramNetwork) {
    const bounds = config.bounds ?? UDP_BOUNDS;
    this.#proxy = proxy;
    this.#config = config;
    this.#udp = {
      proxy,
      datagrams,
      drops: new Drops(proxy),
      bounds,
      flowFile: config.flowFile,
      portWaitBytes: 0,
      announceFlow: config.announceFlow,
      reportPath: config.reportPath,
    };
    this.#accepted = new FairSet(bounds.acceptedMax);
    this.#sessions = new SessionPool(this.#udp);
    this.#plaintextFlows = new PlaintextFlows(this.#udp);
    this.#gateways = new GatewayFlows(this.#udp, this.#sessions, (reason, what) =>
      this.#refuse(reason, what),
    );
    this.#sweepLater();
    proxy.clientChanges.checkFlows = (changeOf) => {
      for (const table of this.#flows.values()) table.endIf((flow) => changeOf(flow) === "edited");
    };
  }

  #sweepLater(): void {
    const { flowIdleMs } = this.#udp.bounds;
    const sweep = this.#proxy.context.deadline(() => {
      const nowMs = this.#proxy.context.nowMs();
      sweep.set(nowMs + flowIdleMs / SWEEPS);
      this.#sessions.sweep(nowMs);
      for (const table of this.#flows.values()) table.endIdle(nowMs - flowIdleMs);
      for (const session of [...this.#accepted.all()])
        if (servedInbound(this.#proxy, session.arrival) === undefined) session.end();
        else session.sweep(nowMs);
      this.#plaintextFlows.endIdle(nowMs - flowIdleMs);
      this.#gateways.endIdle(nowMs - flowIdleMs);
      for (const flow of this.#outboundFlows) flow.renewRecords();
      for (const flow of this.#plaintextFlows.all()) flow.renewRecord();
      this.#saved?.checkpoint();
    });
    sweep.set(this.#proxy.context.nowMs() + flowIdleMs / SWEEPS);
  }

  /**
   * Handles a local program's datagram. `workload` is an index into snapshot.workloads, or
   * undefined for a process of no workload.
   */
  takeOutbound(
    datagram: CapturedDatagram,
    listener: number,
    workload: number | undefined,
    isContainer = false,
  ): void {
    const table = this.#tableOf(listener);
    const key = datagram.flowKey;
    const flow = table.get(key) ?? this.#newFlow(datagram, table, workload, isContainer);
    flow?.take(datagram.bytes, datagram.start, datagram.end, datagram.ipFields);
  }

  /** Handles a datagram on the listener of a workload that the snapshot has lost, once its rule is gone. */
  takeOfRemoved(datagram: CapturedDatagram, listener: number, removed: string): void {
    const { from, to } = datagram;
    const { clientChanges, view } = this.#proxy;
    const at = clientChanges.successorOf(removed, { from, to, is: "udp" });
    if (at === "unknown") this.#refuse("not_declared", { destination: to, address: from.address });
    else
      this.takeOutbound(datagram, view?.snapshot.workloads[at ?? -1]?.outboundPort ?? listener, at);
  }

  /**
   * Restores the previous process's flows, and from now on saves this thread's. Call it after swap(),
   * only on a thread that has listeners. Further calls do nothing.
   */
  continueFlows(thread: number, gatewaySender: (ends: ReplyEnds) => ReplySender | undefined): void {
    if (this.#saved !== undefined) return;
    this.#saved = new SavedFlows(this.#udp, thread, {
      tables: () => [
        ...[...this.#flows].map(([listener, table]) => [listener, table.entries()] as const),
        [NO_WORKLOAD, this.#gateways.entries()] as const,
      ],
      restore: (saved) => {
        const { view, containers } = this.#proxy;
        const restoreLocal = (): void => this.#restoreLocal(saved)?.restore();
        if (saved.sender === "gateway") {
          const sender = gatewaySender(saved);
          if (sender !== undefined) this.#gateways.restore(saved, sender)?.restore();
        } else if (
          saved.sender === "container" &&
          view &&
          !containers.isKnown(view, saved.from.address)
        )
          containers.wait(saved.from.address, restoreLocal);
        else restoreLocal();
      },
    });
    this.#saved.watch();
  }

  /** Returns undefined if the program has closed its socket, or the sender's workload has changed. */
  #restoreLocal(saved: SavedFlow): OutboundFlow | undefined {
    const { view, containers, deps } = this.#proxy;
    if (view === undefined || this.#udp.flowFile === undefined) return undefined;
    const { from, to, listener } = saved;
    const isContainer = saved.sender === "container";
    if (!isContainer && deps.ownerOf(from, to, true) === undefined) return undefined;
    const at = view.snapshot.workloads.findIndex(({ outboundPort }) => outboundPort === listener);
    const ofListener = at < 0 ? undefined : at;
    const workload = isContainer ? containers.workloadOf(view, from.address) : ofListener;
    const { identity, workloadName } = view.client(workload);
    if (workload !== ofListener || identity !== saved.identity || workloadName !== saved.workload)
      return undefined;
    const table = this.#tableOf(listener);
    return table.get(saved.flowKey) ?? this.#newFlow(saved, table, workload, isContainer);
  }

  #tableOf(listener: number): FlowTable<string, OutboundFlow> {
    const known = this.#flows.get(listener);
    if (known !== undefined) return known;
    const made = new FlowTable<string, OutboundFlow>(this.#udp.bounds.flowsMax);
    this.#flows.set(listener, made);
    return made;
  }

  #newFlow(
    datagram: CapturedDatagram | SavedFlow,
    table: FlowTable<string, OutboundFlow>,
    workload: number | undefined,
    isContainer: boolean,
  ): OutboundFlow | undefined {
    const { from, to: original } = datagram;
    const { view } = this.#proxy;
    if (view === undefined) return this.#refuse("no_snapshot", { destination: original });
    if (this.#proxy.isListener(original.port)) return this.#rejectDirectDatagram(datagram);
    const client = view.client(workload);
    const socket = { from, to: original, is: isContainer ? "container" : "udp" } as const;
    if (this.#proxy.isInDoubt(client, socket, true))
      return this.#refuse("denied", { destination: original, address: from.address });
    const { identity } = client;
    const hostAddress = isContainer ? undefined : from.address;
    const at = view.tables.udpServiceAt(original.address, original.port);
    const service = at && view.snapshot.services[at.service];
    const endpoint = view.tables.udpEndpointAt(original.address, original.port);
    if (service !== undefined)
      this.#proxy.calls.addConnection(outboundConnection(client, service, original, "udp"));
    else if (endpoint !== undefined)
      this.#proxy.calls.addConnection(endpointConnection(client, endpoint, original, "udp"));
    const plan =
      udpPlanFor(this.#proxy, client, original, hostAddress) ??
      undeclaredPlanFor(this.#proxy, client, original);
    const about = { destination: original, identity, address: from.address };
    if (plan === undefined) {
      if (isVirtual(original.address)) this.#udp.datagrams.refuse(original, from);
      return this.#refuse("not_declared", about);
    }
    const caller = callerOfProgram(this.#proxy.context.shares, client);
    if (!claimFlow(this.#udp, caller, table, "sender" in datagram))
      return this.#refuse("connection_limit", about);
    if (!plan.cluster.claimConnection()) {
      releaseFlow(this.#udp, caller);
      return this.#refuse("overflow", about);
    }
    const affinity = new FlowAffinity(this.#udp, identity, from, original);
    const ends = { from, original, caller, hostAddress, affinity };
    const flow = new OutboundFlow(this.#udp, this.#sessions, client, plan, ends);
    table.add(datagram.flowKey, flow);
    this.#proxy.clientChanges.track(flow, client, socket);
    return flow;
  }

  /** Handles a plaintext datagram from another host to a workload's UDP port, or an addressed reply. */
  takePlain(datagram: CapturedDatagram): void {
    const known = this.#plaintextFlows.get(datagram.flowKey);
    if (known === undefined && this.#isAddressedReply(datagram)) {
      this.#takeAddressed(copyOf(datagram));
      return;
    }
    const flow = known ?? this.#newPlaintextFlow(datagram);
    flow?.take(datagram.bytes, datagram.start, datagram.end, datagram.ipFields);
  }

  /** Other hosts' datagrams reach the listener only if their destination is local. */
  #isAddressedReply({ from, to }: CapturedDatagram): boolean {
    const { view, deps } = this.#proxy;
    return (
      view?.tables.udpInboundAt(from.address, from.port) !== undefined &&
      deps.isLocalAddress(from.address) &&
      !deps.isLocalAddress(to.address)
    );
  }

  #takeAddressed(reply: CapturedDatagram): void {
    const second = Math.floor(this.#proxy.context.nowMs() / 1_000);
    if (second !== this.#relayed.second) this.#relayed = { second, bytes: 0 };
    this.#relayed.bytes += Math.max(1_024, reply.bytes.length);
    if (this.#relayed.bytes > RELAYED_BYTES_PER_SECOND) this.#udp.drops.add("queue_full");
    else this.#config.routeReply?.(reply);
  }

  /** The peers of this thread that an addressed reply may be meant for (addressed-replies.ts). */
  candidatesFor(reply: ReplyEnds): ReplyCandidate[] {
    return [...this.#accepted.of(reply.to.address)].flatMap((one) => one.candidateFor(reply) ?? []);
  }

  /** Sends the reply on this thread's sessions with the selected candidate. */
  sendAddressed(reply: CapturedDatagram, peer: string): void {
    for (const session of [...this.#accepted.of(reply.to.address)])
      if (session.peer === peer) session.sendAddressed(reply);
  }

  countDrop(reason: DropReason): void {
    this.#udp.drops.add(reason);
  }

  /** Handles an external client's datagram to a gateway port. */
  takeGateway(datagram: DirectDatagram): void {
    this.#gateways.take(datagram);
  }

  /** Handles a local container's datagram, as Acceptor.container() does for connections. */
  takeContainer(datagram: CapturedDatagram): void {
    const { view, containers } = this.#proxy;
    const { address } = datagram.from;
    if (view === undefined || containers.isKnown(view, address)) this.#takeContainer(datagram);
    else {
      const copy = copyOf(datagram);
      containers.wait(address, () => this.#takeContainer(copy));
    }
  }

  #takeContainer(datagram: CapturedDatagram): void {
    const { view, containers } = this.#proxy;
    const workload = view && containers.workloadOf(view, datagram.from.address);
    if (view?.ownPortAt(datagram.to, true) === undefined) {
      // The address may belong to another container by now, which then uses another table.
      const { outboundPort = NO_WORKLOAD } = view?.snapshot.workloads[workload ?? -1] ?? {};
      this.takeOutbound(datagram, outboundPort, workload, true);
      return;
    }
    const client = view.client(workload);
    const { identity } = client;
    const known = this.#plaintextFlows.get(datagram.flowKey);
    const isInDoubt =
      known === undefined &&
      this.#proxy.isInDoubt(
        client,
        { from: datagram.from, to: datagram.to, is: "container" },
        true,
      );
    if (isInDoubt || this.#proxy.localCallers.isRevoked(identity)) {
      known?.end();
      this.#refuse("denied", {
        identity,
        destination: datagram.to,
        address: datagram.from.address,
      });
      return;
    }
    if (known !== undefined && known.caller.identity !== identity) known.end();
    const flow =
      this.#plaintextFlows.get(datagram.flowKey) ?? this.#newPlaintextFlow(datagram, identity);
    flow?.take(datagram.bytes, datagram.start, datagram.end, datagram.ipFields);
  }

  #newPlaintextFlow(datagram: CapturedDatagram, identity?: string): InboundFlow | undefined {
    const { from, to: destination } = datagram;
    const { address } = from;
    if (this.#proxy.isListener(destination.port)) return this.#rejectDirectDatagram(datagram);
    const inbound = servedInbound(this.#proxy, { is: "plain", ...destination });
    if (inbound === undefined) return this.#refuse("not_declared", { destination, address });
    if (violatesStrictMtls({ identity, address }, inbound.at.port))
      return this.#refuse("plaintext_to_strict", {
        ...deniedAt(inbound),
        ...byPeerAuthentication(inbound),
        address,
      });
    const flow = this.#plaintextFlows.begin(datagram, inbound, identity);
    return flow ?? this.#refuse("connection_limit", { destination, address });
  }

  #rejectDirectDatagram({ from, to }: ReplyEnds): undefined {
    this.#proxy.directConnections.add();
    return this.#refuse("direct_to_listener", { destination: to, address: from.address });
  }

  /** Counts the drop and records the decision. */
  #refuse(reason: DropReason, what: Refused & { readonly address?: string }): undefined {
    const { identity, address = "", ...about } = what;
    this.#udp.drops.add(reason);
    this.#proxy.deps.decisions.record({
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

  /** Accepts a peer's session. stream.mesh is set and the peer is authenticated. */
  acceptMesh(stream: Stream): void {
    const serverName = stream.mesh?.serverName ?? "";
    const { view } = this.#proxy;
    const inbound = servedInbound(this.#proxy, arrivalOf(stream));
    const { peerAddress } = stream;
    const capacity = this.#accepted.admit(peerAddress, ({ isEvictable }) => isEvictable);
    const isFull = capacity === "none";
    if (inbound === undefined || isFull) {
      const reason =
        inbound !== undefined ? "connection_limit" : view ? "not_declared" : "no_snapshot";
      this.#proxy.refuse(stream, reason, { destination: { address: serverName, port: 0 } });
      return;
    }
    if (typeof capacity === "object") {
      this.#udp.drops.add("connection_limit");
      capacity.evict.end();
    }
    // Starts the firewall's probe, because a datagram does not wait for it.
    this.#proxy.hostAccess.keptOutBy(inbound, { address: peerAddress });
    const { scheduler } = this.#proxy.deps;
    const group = scheduler.groupOf(inbound.workload).child(stream.mesh?.identity ?? "");
    assignGroup(stream, group, scheduler);
    const session = new InboundSession(this.#udp, inbound, stream, {
      meshPort: this.#config.meshPort,
      onRekey: (rekey) => {
        if (!this.rekey(rekey)) this.#config.rekeyElsewhere?.(rekey);
      },
      onResume: (lost) => {
        if (!this.endSession(lost)) this.#config.endElsewhere?.(lost);
      },
      onContinued: (flow) => {
        this.onContinuedElsewhere(flow);
        this.#config.announceFlow?.(flow);
      },
      onOver: (over) => this.#accepted.delete(peerAddress, over),
    });
    this.#accepted.add(peerAddress, session);
    if (this.#isStopped)
      session.handOver(); // its handshake began before handOver() or close()
    else session.start();
  }

  /** Gives an accepted session its next keys. Returns false if this thread lacks the session. */
  rekey(rekey: SessionRekey): boolean {
    for (const session of this.#accepted.of(rekey.peerAddress))
      if (session.rekey(rekey)) return true;
    return false;
  }

  /** Ends a session whose reset reached only the dialler. Returns false if this thread lacks it. */
  endSession({ peerAddress, key }: SessionName): boolean {
    const session = [...this.#accepted.of(peerAddress)].find(({ name }) => name?.key === key);
    session?.end();
    return session !== undefined;
  }

  /** The kernel redistributes flows when a thread's listener opens or closes. */
  onContinuedElsewhere({ key, inbound, hasDatagram }: ContinuedFlow): void {
    if (inbound !== undefined) {
      for (const session of [...this.#accepted.of(inbound.peerAddress)])
        session.onContinuedElsewhere(key, inbound.id);
      return;
    }
    this.#sessions.flows.get(key)?.onContinuedElsewhere(hasDatagram);
    this.#plaintextFlows.release(key);
  }

  /** Number of sessions accepted from peers. */
  get accepted(): number {
    return this.#accepted.size;
  }

  /** Call it after DataPlane.swap(). */
  swap(): void {
    const { view } = this.#proxy;
    if (view === undefined) return;
    const ports = new Set(view.snapshot.workloads.map(({ outboundPort }) => outboundPort));
    for (const [listener, table] of this.#flows) {
      table.endIf((flow) => !flow.refresh(ports.has(listener) ? listener : undefined));
      if (!ports.has(listener) && table.size === 0) this.#flows.delete(listener);
    }
    for (const session of this.#accepted.all())
      session.refresh(servedInbound(this.#proxy, session.arrival));
    this.#plaintextFlows.refresh();
    this.#gateways.refresh(view);
  }

  /** Replaces the session keys of local identities whose certificates were renewed. */
  onCertificatesRenewed(identities: ReadonlySet<string>): void {
    this.#sessions.renew(identities);
    for (const session of this.#accepted.all())
      if (identities.has(session.identity)) session.renew();
  }

  hostsChanged(): void {
    for (const flow of this.#outboundFlows) flow.hostsChanged();
  }

  get #outboundFlows(): readonly OutboundFlow[] {
    return [...this.#flows.values()].flatMap((table) => table.all()).concat(this.#gateways.onward);
  }

  /**
   * Called when another process takes over our listeners. Peers are told to redial, and use the old
   * keys until they have. In-flight replies still reach the sockets that sent the requests.
   */
  handOver(): void {
    const { context } = this.#proxy;
    for (const flow of [...this.#outboundFlows, ...this.#plaintextFlows.all()]) flow.sharePort();
    this.#saved?.saveAll();
    this.#udp.flowFile = undefined;
    this.#sessions.retireAll();
    this.#isStopped = true;
    for (const session of [...this.#accepted.all()]) session.handOver();
    const end = context.deadline(() => this.close());
    end.set(context.nowMs() + this.#udp.bounds.lingerMs * HAND_OVER_LINGERS);
  }

  /** Ends and logs all flows. Peers and programs start again with the process that serves next. */
  close(): void {
    this.#isStopped = true;
    this.#saved?.saveAll();
    this.#udp.flowFile = undefined;
    for (const table of this.#flows.values()) table.endAll();
    this.#plaintextFlows.endAll();
    this.#gateways.endAll();
    this.#sessions.closeAll();
    for (const session of this.#accepted.all()) session.end();
  }
}
