// The UDP flow of one local program to one destination. It keeps its endpoint while that is
// healthy, and replies appear to come from the original destination.

import { assert } from "#agent/base/assert.ts";
import type { IpFields, Path, QueuedDatagram, ReplySender } from "#agent/base/net/datagrams.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import type { MeshTarget, OriginalDestination } from "#agent/base/net/net.ts";
import { recordedCall } from "#agent/contracts/logs/logged-call.ts";
import { CallerFamilies } from "#agent/observe/metrics/caller-families.ts";
import { FlowFamily } from "#agent/observe/metrics/flow-metrics.ts";
import type { GatewayMetrics } from "#agent/observe/metrics/gateway-metrics.ts";
import { type Traffic, UNKNOWN_PARTY } from "#agent/observe/metrics/request-metrics.ts";
import type { Share } from "#agent/proxy/connection/caller-shares.ts";
import { programSource } from "#agent/proxy/connection/program-source.ts";
import { endpointParty } from "#agent/proxy/context/destination.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { FlowAffinity } from "#agent/proxy/udp/flow-file/flow-affinity.ts";
import { FlowIdRecord } from "#agent/proxy/udp/flow-file/flow-id.ts";
import { SIP_IDLE_MS } from "#agent/proxy/udp/protocols/addressed-replies.ts";
import { isSipMessage, SipPorts } from "#agent/proxy/udp/protocols/sip-ports.ts";
import type { CheckedFlow } from "#agent/proxy/udp/session/endpoint-check.ts";
import type { OutboundSession, SessionUser } from "#agent/proxy/udp/session/outbound-session.ts";
import { NORMAL_CLOSE_CODES } from "#agent/proxy/udp/session/session-messages.ts";
import { type SessionPool, sessionKeyOf } from "#agent/proxy/udp/session/session-pool.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import { isDown } from "#agent/resilience/host-health.ts";
import { FAILOVERS_MAX } from "#agent/resilience/retry.ts";
import { type UdpPlan, udpPlanFor } from "./destination.ts";
import { DontFragment } from "./dont-fragment.ts";
import { EarlyDatagrams } from "./early-datagrams.ts";
import { datagramRecord, type FlowCounters } from "./flow-record.ts";
import { FlowSessions } from "./flow-sessions.ts";
import type { Flow } from "./flow-table.ts";
import { PlainSocket } from "./plain-socket.ts";
import { PreviousEndpoint } from "./previous-endpoint.ts";
import { type DropReason, releaseFlow, type UdpContext } from "./udp-context.ts";

/** A longer first datagram is not retained for another endpoint. */
const RETAINED_BYTES_MAX = 1_500;
/** Old processes share the mesh port while requests resume there, and close the dials that they get. */
const CLOSED_DIALS_MAX = 32;
/** Added to the pause between dials while the peer's agent is down, and no datagram waits. */
const REFUSED_PAUSE_MS = 750;

/** Extra state for the flow of a gateway's client. */
interface GatewayClient {
  readonly ingress: GatewayMetrics | undefined;
  readonly replySender: ReplySender;
  /** Routes the flow again under a new snapshot. `before` is its current cluster. */
  replan(client: ClientView, before: UpstreamCluster): UdpPlan | undefined;
}

export interface OutboundEnds {
  readonly from: OriginalDestination;
  readonly original: OriginalDestination;
  /** Set if the sender is a program of this host. A container could forge such an address. */
  readonly hostAddress?: string | undefined;
  /** The share that the flow counts against. */
  readonly caller: Share;
  readonly affinity: FlowAffinity;
  /** Set for a gateway's client. Absent if the sender is a local program. */
  readonly gatewayClient?: GatewayClient;
}

/** What a flow knows of its endpoint. It forgets all of that when it leaves the endpoint. */
interface Selected {
  /** A new snapshot replaces it with the same endpoint. */
  target: Target;
  /**
   * `established`: the endpoint's app may have state for this flow. `dial_failed`: the same, but the
   * last dial to its agent has failed, and an EndpointCheck decides whether the flow moves.
   */
  contact: "none" | "established" | "dial_failed";
  /** True while the endpoint replaces the hash's first choice, whose agent has rejected a dial. */
  readonly isFallback: boolean;
  /** The only datagram that the endpoint got, until its reply. A refusal can mean no other. */
  first: QueuedDatagram | undefined;
  /** For an endpoint without an agent. */
  plain: PlainSocket | undefined;
}

export class OutboundFlow implements Flow, SessionUser, CheckedFlow {
  readonly id: number;
  readonly affinity: FlowAffinity;
  lastMs: number;
  readonly #udp: UdpContext;
  readonly #sessions: SessionPool;
  readonly #ends: OutboundEnds;
  readonly #idRecord: FlowIdRecord;
  readonly #replySender: ReplySender;
  /** Undefined unless the sender is a program of this host. */
  readonly #dontFragment: DontFragment;
  /** For replies to a container or a gateway's client. */
  readonly #toClient: { readonly dontFragment: DontFragment; readonly path: Path } | undefined;
  readonly #startMs: number;
  readonly #link: FlowSessions;
  readonly #counters: FlowCounters = { receivedBytes: 0, sentBytes: 0, received: 0, sent: 0 };
  #client: ClientView;
  #cluster: UpstreamCluster;
  #pinned: Target | undefined;
  #route: string | undefined;
  /**
   * A flow is `new` until its first datagram, or `continued` if it began in another process or
   * thread. Only the thread in which it is `active` owns its records.
   */
  #state: "new" | "continued" | "active" | "ended";
  #selected: Selected | undefined;
  /** Positions of the endpoints that have failed for the current datagram. */
  #tried: readonly number[] | undefined;
  #replyMs = Number.NEGATIVE_INFINITY;
  /** The dials in a row that the peer has closed without an error. */
  #closedDials = 0;
  #family: FlowFamily | undefined;
  #previous: PreviousEndpoint | undefined;
  /** True while no service declares the destination, which the program may then reach directly. */
  #isUndeclared = false;
  #early: EarlyDatagrams | undefined;
  #dial: { readonly of: MeshTarget; readonly as: MeshTarget } | undefined;
  /** Set if a program's first datagram was a SIP message. */
  sipPorts: SipPorts | undefined;

  /** The caller has already counted the flow against the agent's and the cluster's limits. */
  constructor(
    udp: UdpContext,
    sessions: SessionPool,
    client: ClientView,
    plan: UdpPlan,
    ends: OutboundEnds,
  ) {
    this.#idRecord = new FlowIdRecord(udp, ends.affinity.key);
    this.id = sessions.newFlow(this.#idRecord.id);
    this.#state = this.id === this.#idRecord.id ? "continued" : "new";
    this.#idRecord.set(this.id);
    this.affinity = ends.affinity;
    sessions.flows.set(this.affinity.key, this);
    this.#udp = udp;
    this.#sessions = sessions;
    this.#link = new FlowSessions(udp, this);
    this.#client = client;
    this.#cluster = plan.cluster;
    this.#pinned = plan.pinned;
    this.#route = plan.route;
    this.#ends = ends;
    this.#replySender =
      ends.gatewayClient?.replySender ?? udp.datagrams.replySender(ends.original, ends.from);
    this.#dontFragment = new DontFragment(
      udp,
      this.program && { from: ends.from, to: ends.original },
      () =>
        this.#pinned ? [] : this.#cluster.view.targets.map(({ dialOpaque }) => dialOpaque.address),
    );
    this.#toClient = this.program
      ? undefined
      : { dontFragment: new DontFragment(udp), path: udp.datagrams.pathTo(ends.from.address) };
    this.#startMs = udp.proxy.context.nowMs();
    this.lastMs = this.#startMs;
  }

  get isOver(): boolean {
    return this.#state === "ended";
  }

  get #target(): Target | undefined {
    return this.#selected?.target;
  }

  get program(): OutboundEnds | undefined {
    return this.#ends.hostAddress === undefined ? undefined : this.#ends;
  }

  get extraIdleMs(): number {
    if (this.sipPorts === undefined) return 0;
    const { from, original } = this.#ends;
    const isOpen = this.#udp.proxy.deps.ownerOf(from, original, true) !== undefined;
    return isOpen ? SIP_IDLE_MS : 0;
  }

  get hasEndpoint(): boolean {
    return this.#target !== undefined;
  }
  get mostlyReceives(): boolean {
    return this.#counters.sent > this.#counters.received;
  }

  /** See saved-flows.ts. */
  get saved() {
    const { from, original: to, gatewayClient } = this.#ends;
    const { identity, workloadName: workload } = this.#client;
    const sender = gatewayClient ? "gateway" : this.program ? "program" : "container";
    return { from, to, identity, workload, sender } as const;
  }

  /** Continues a flow of the previous process. */
  restore(): void {
    if (this.#state !== "active") this.#announce();
    const selected = this.#selected ?? this.#select();
    if (selected === undefined) return;
    this.#family ??= this.#countOpened(selected.target);
    if (selected.target.dialOpaque.is === "mesh") this.#resumeLater();
    else selected.plain ??= this.#openPlain(selected.target);
  }

  #announce(): void {
    this.#udp.announceFlow?.({ key: this.affinity.key, hasDatagram: this.#state === "active" });
  }

  /** The flow, its records and its source port belong to the thread that gets its datagrams. */
  onContinuedElsewhere(hasDatagram: boolean): void {
    if (hasDatagram) this.#release();
    else if (this.#state === "active") this.#announce();
  }

  #release(): void {
    if (this.#state === "active") this.#state = "continued";
    this.sharePort();
    if (this.#link.current?.state === "ready") this.#link.current.retire();
    this.end();
  }

  renewRecords(): void {
    for (const record of [this.affinity, this.#idRecord, this.#selected?.plain?.record])
      record?.renew();
  }

  /** Lets the next process bind the source port, if the endpoint has no agent. */
  sharePort(): void {
    this.#selected?.plain?.sharePort();
  }

  /** Forwards a datagram from the program or the gateway's client. */
  take(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    if (this.#isUndeclared && !isSameEnd(this.#ends.original, this.#target?.dialOpaque)) {
      this.#drop("not_declared");
      return;
    }
    this.lastMs = this.#udp.proxy.context.nowMs();
    if (this.#state !== "active") this.#activate(bytes, start, end);
    this.sipPorts?.read(bytes, start, end);
    if (this.#link.current?.isSilent === true && !this.#startCheck() && this.#hasOtherEndpoint)
      this.#fail();
    if (this.#selected?.isFallback === true) this.#updateTarget();
    const selected = this.#selected ?? this.#select();
    const dial = selected?.target.dialOpaque;
    if (selected === undefined) this.#miss(bytes, start, end, ipFields);
    else if (dial?.is === "mesh") this.#seal(this.#fromProgram(dial), bytes, start, end, ipFields);
    else this.#sendPlain(selected, bytes, start, end, ipFields);
  }

  #activate(first: Uint8Array, start: number, end: number): void {
    assert(this.#state !== "ended", "an ended flow sends nothing");
    const isContinued = this.#state === "continued";
    this.#state = "active";
    if (this.program !== undefined && isSipMessage(first, start, end))
      this.sipPorts = new SipPorts();
    if (isContinued) this.#announce();
  }

  #miss(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    if (!this.#cluster.isAwaitingNames) {
      this.#drop("no_healthy_upstream");
      return;
    }
    this.#early ??= new EarlyDatagrams(this.#cluster, {
      nowMs: () => this.#udp.proxy.context.nowMs(),
      keepMs: this.#udp.bounds.dialTimeoutMs,
      send: (early) =>
        this.#runProtected(() => this.take(early.bytes, 0, early.bytes.length, early.ipFields)),
      drop: (datagrams) => this.#drop("no_healthy_upstream", datagrams),
    });
    this.#early.add({ bytes: bytes.slice(start, end), ipFields });
  }

  /**
   * Adds the source address to the target. All programs with the same source address share a
   * session.
   */
  #fromProgram(dial: MeshTarget): MeshTarget {
    if (this.#dial?.of !== dial) {
      const { from, original, gatewayClient } = this.#ends;
      const own = programSource(from.address, original.address, this.#udp.proxy.deps);
      const source = gatewayClient || isLoopback(own) ? undefined : own;
      this.#dial = { of: dial, as: { ...dial, source } };
    }
    return this.#dial.as;
  }

  get #hasOtherEndpoint(): boolean {
    const target = this.#target;
    return this.#pinned === undefined && target !== undefined && this.#cluster.hasOtherUp(target);
  }

  /** With consistent hashing, all flows of one key must reach the same endpoint. */
  get #mayMove(): boolean {
    return (
      this.#pinned === undefined &&
      this.#hash === undefined &&
      this.#cluster.view.targets.length > 1
    );
  }

  /** An agent that lacks the endpoint rejects all flows of a key, so they fail over together. */
  get #isRejected(): boolean {
    const dial = this.#pinned === undefined ? this.#target?.dialOpaque : undefined;
    return dial?.is === "mesh" && this.#sessions.isRejected(this.#fromProgram(dial));
  }

  #select(): Selected | undefined {
    const recorded = this.#mayMove ? this.#recorded : undefined;
    if (recorded !== undefined) {
      this.#use(recorded, "established");
      this.hostsChanged();
    }
    if (this.#selected === undefined) this.#use(this.#choose(), "none");
    return this.#selected;
  }

  #use(target: Target | undefined, contact: Selected["contact"], isFallback = false): void {
    assert(this.#selected === undefined, "a flow leaves its endpoint before it selects another");
    if (target === undefined) return;
    this.#record(target);
    this.#selected = { target, contact, isFallback, first: undefined, plain: undefined };
  }

  #choose(): Target | undefined {
    return this.#pinned ?? this.#cluster.target(this.#cluster.pick([], this.#hash));
  }

  /** Returns false if the flow needs no evidence to select again. */
  #startCheck(): boolean {
    const { target, contact } = this.#selected ?? {};
    if (target?.dialOpaque.is !== "mesh" || contact === "none" || !this.#mayMove) return false;
    this.#sessions.checks.add(this, this.#cluster, target);
    return true;
  }

  suspects({ key }: Target): boolean {
    if (this.#target?.key !== key) return false;
    const isHostDown = isDown(this.#udp.proxy.deps.slots, this.#target.endpoint);
    const hasDialFailed = this.#selected?.contact === "dial_failed";
    return isHostDown || hasDialFailed || this.#link.current?.isSilent === true;
  }

  onEndpointLost(sinceMs: number): void {
    if (this.#replyMs <= sinceMs) this.#runProtected(() => this.#failOver([...this.#link.queued]));
  }

  /** Undefined unless the service hashes source addresses. */
  get #hash(): number | undefined {
    return this.#cluster.view.hashKey?.ofSource(this.#ends.from.address);
  }

  /** The endpoint that the flow had, possibly in another process. */
  get #recorded(): Target | undefined {
    if (!this.affinity.isSet) return undefined;
    const { targets } = this.#cluster.view;
    return targets.find(({ endpoint }) => this.affinity.hasEndpoint(endpoint.id));
  }

  #record(target: Target | undefined): Target | undefined {
    if (target !== undefined) this.affinity.set(this.#cluster.view.name, target.endpoint.id);
    return target;
  }

  #seal(dial: MeshTarget, bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    const session = this.#sessions.to(dial);
    this.#link.join(session);
    const by = session?.state === "ready" ? session : this.#link.stillGood;
    if (by === undefined) {
      const datagram = { bytes: bytes.slice(start, end), ipFields };
      if (session === undefined) this.#onDialFailed([datagram]);
      else this.#link.enqueue(datagram);
    } else this.#sendOn(by, bytes, start, end, ipFields);
  }

  #sendOn(
    session: OutboundSession,
    bytes: Uint8Array,
    start: number,
    end: number,
    ipFields: IpFields,
  ): void {
    if (
      this.#dontFragment.admits(bytes, start, end, ipFields, session) &&
      session.send(this.id, bytes, start, end, ipFields)
    )
      this.#passed(bytes, start, end, ipFields);
  }

  ready(): void {
    const session = this.#link.current;
    if (session === undefined) return;
    this.#closedDials = 0;
    this.#reportSuccess();
    for (const { bytes, ipFields } of this.#link.onReady())
      this.#sendOn(session, bytes, 0, bytes.length, ipFields);
  }

  /** A success overrides gossip, so it needs a handshake or a reply. A dead host can be sent datagrams too. */
  #reportSuccess(): void {
    if (this.#target !== undefined) this.#cluster.report(this.#target, "success");
  }

  onReply(bytes: Uint8Array, start: number, end: number, ipFields: IpFields, port?: number): void {
    this.#replyMs = this.#udp.proxy.context.nowMs();
    const selected = this.#selected;
    if (selected?.contact === "none") selected.contact = "established";
    if (selected !== undefined) selected.first = undefined;
    if (this.#counters.sent === 0) this.#reportSuccess();
    this.#tried = undefined;
    this.#dontFragment.onPeerDatagram();
    this.#deliver(bytes, start, end, ipFields, port);
  }

  #deliver(bytes: Uint8Array, start: number, end: number, ipFields: IpFields, port?: number): void {
    this.lastMs = this.#udp.proxy.context.nowMs();
    const toClient = this.#toClient;
    if (toClient?.dontFragment.admits(bytes, start, end, ipFields, toClient.path) === false) return;
    const { from, original } = this.#ends;
    const sender =
      port === undefined
        ? this.#replySender
        : this.#udp.datagrams.replySender(original, { address: from.address, port });
    if (!sender.send(bytes, start, end, ipFields)) {
      this.#drop("not_sent");
      return;
    }
    this.#counters.sent++;
    this.#counters.sentBytes += end - start;
    this.#family?.sent(end - start);
    this.#ends.gatewayClient?.ingress?.addBytes(0, end - start);
  }

  onRetired(): void {
    this.#resumeLater();
  }

  lost(code: string): void {
    const link = this.#link;
    if (link.forgetEndedBefore()) this.#resumeLater();
    if (link.current?.state !== "over") return;
    const isResumable = link.forgetCurrent() || code === "retired";
    // The dial may have reached the peer's old process, whose replies still arrive.
    if (link.stillGood !== undefined) return;
    const unsent = link.takeQueue();
    if (isResumable && unsent.length === 0)
      this.#resumeLater(code === "ECONNREFUSED" ? REFUSED_PAUSE_MS : 0);
    else if (code === "retired") this.#drop("unreachable", unsent.length);
    else if (NORMAL_CLOSE_CODES.includes(code) && this.#closedDials++ < CLOSED_DIALS_MAX) {
      for (const { bytes, ipFields } of unsent) this.take(bytes, 0, bytes.length, ipFields);
    } else if (code === "ECONNREFUSED") this.#failOver(unsent);
    else this.#onDialFailed(unsent);
  }

  /** The program may only be receiving, so no datagram need come to open the next session. */
  #resumeLater(extraMs = 0): void {
    this.#link.resumeAfter(this.#udp.bounds.redialMs + extraMs, () =>
      this.#runProtected(() => this.#resume()),
    );
  }

  #resume(): void {
    const dial = this.#target?.dialOpaque;
    if (dial?.is !== "mesh" || this.#sessions.isRetired) return;
    const session = this.#sessions.to(this.#fromProgram(dial));
    this.#link.reopenOn(session);
    if (session === undefined) this.#resumeLater();
  }

  #onDialFailed(unsent: readonly QueuedDatagram[]): void {
    if (this.#selected?.contact === "established") this.#selected.contact = "dial_failed";
    if (!this.#startCheck()) this.#failOver(unsent);
    else this.#drop("unreachable", unsent.length);
  }

  /** Reports a failure, and sends the datagrams that waited for the endpoint to another one. */
  #failOver(unsent: readonly QueuedDatagram[]): void {
    if (this.#target !== undefined) this.#cluster.report(this.#target, "unreachable");
    if (this.#move(unsent)) return;
    this.affinity.clear();
    this.#leave();
    this.#drop("unreachable", unsent.length);
  }

  /** Continues at an untried endpoint. Returns false if there is none. */
  #move(unsent: readonly QueuedDatagram[]): boolean {
    const { targets } = this.#cluster.view;
    const tried = [...(this.#tried ?? []), targets.indexOf(this.#target as Target)];
    this.#tried = undefined;
    if (tried.length > FAILOVERS_MAX || !(this.#mayMove || this.#isRejected)) return false;
    const next = this.#cluster.pick(tried, this.#hash);
    if (next < 0 || tried.includes(next)) return false;
    this.#leave();
    this.#tried = tried;
    this.#use(targets[next], "none", this.#hash !== undefined);
    for (const { bytes, ipFields } of unsent) this.take(bytes, 0, bytes.length, ipFields);
    return true;
  }

  /** Reports a failure. The next datagram picks an endpoint again, possibly the same one. */
  #fail(): void {
    if (this.#target !== undefined) this.#cluster.report(this.#target, "unreachable");
    this.affinity.clear();
    this.#leave();
  }

  #leave(): void {
    const { contact = "none", plain } = this.#selected ?? {};
    this.#selected = undefined;
    this.#early?.stop();
    this.#early = undefined;
    const sessions = this.#link.leave();
    if (contact === "none" || this.isOver) plain?.close();
    else {
      const flow = { id: this.id, onReply: this.#deliver.bind(this) };
      this.#previous?.close();
      this.#previous = new PreviousEndpoint(this.#udp, flow, sessions, plain);
    }
  }

  #openPlain({ dialOpaque }: Target): PlainSocket {
    const socket: PlainSocket = new PlainSocket(this.#udp, this.id, dialOpaque, {
      onDatagram: (reply, from, to, fields) =>
        this.#runProtected(() => {
          if (socket === this.#selected?.plain) this.onReply(reply, from, to, fields);
          else this.#deliver(reply, from, to, fields);
        }),
      onRefused: () => {
        this.#drop("unreachable");
        if (socket === this.#selected?.plain) this.#runProtected(() => this.onRefused());
      },
      onNotSent: (lost) => this.#drop("not_sent", lost),
    });
    return socket;
  }

  #sendPlain(
    to: Selected,
    bytes: Uint8Array,
    start: number,
    end: number,
    ipFields: IpFields,
  ): void {
    to.plain ??= this.#openPlain(to.target);
    if (to.plain.hasFailed) {
      this.#fail();
      this.#drop("unreachable");
      return;
    }
    if (!this.#dontFragment.admits(bytes, start, end, ipFields, to.plain)) return;
    if (to.plain.send(bytes, start, end, ipFields)) this.#passed(bytes, start, end, ipFields);
    else this.#drop("not_sent");
  }

  /** The program gets the ICMP error, as without the mesh, unless another endpoint takes the datagram. */
  onRefused(): void {
    const first = this.#selected?.first;
    const refused = first === undefined ? [] : [first];
    if (this.#move(refused) && refused.length > 0) return;
    const { original, from, gatewayClient } = this.#ends;
    if (gatewayClient === undefined) this.#udp.datagrams.refuse(original, from);
  }

  #runProtected(task: () => void): void {
    try {
      task();
    } catch (error) {
      this.#udp.proxy.deps.bug(error);
      this.end();
    }
  }

  #passed(datagram: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    const selected = this.#selected;
    if (selected === undefined) return;
    const bytes = end - start;
    const isFirst = selected.contact === "none";
    const retains = isFirst && bytes <= RETAINED_BYTES_MAX && this.#mayMove;
    selected.first = retains ? { bytes: datagram.slice(start, end), ipFields } : undefined;
    if (!isFirst) this.#tried = undefined;
    if (!isFirst || this.#link.current?.isSilent !== true) selected.contact = "established";
    this.#family ??= this.#countOpened(selected.target);
    this.#counters.received++;
    this.#counters.receivedBytes += bytes;
    this.#family.received(bytes);
    this.#ends.gatewayClient?.ingress?.addBytes(bytes, 0);
  }

  #countOpened(target: Target): FlowFamily {
    const family = familyOf(this.#udp, this.#client, this.#cluster, target);
    family.opened();
    return family;
  }

  #drop(reason: DropReason, datagrams = 1): void {
    if (datagrams > 0) this.#udp.drops.add(reason, datagrams);
  }

  /**
   * Applies a new snapshot. Returns false if the destination is no longer allowed, or if its new
   * cluster is at its limit. Also false if `workloadPort`, its listener, now has another identity.
   */
  refresh(workloadPort?: number): boolean {
    const { view } = this.#udp.proxy;
    if (view === undefined) return false;
    this.#client = view.clientOf(this.#client);
    if (workloadPort !== undefined && workloadPort !== this.#client.outboundPort) return false;
    const { original, gatewayClient, hostAddress } = this.#ends;
    const plan = gatewayClient
      ? gatewayClient.replan(this.#client, this.#cluster)
      : udpPlanFor(this.#udp.proxy, this.#client, original, hostAddress);
    this.#isUndeclared = plan === undefined;
    if (plan === undefined)
      return (
        !gatewayClient &&
        this.#selected?.plain !== undefined &&
        this.#client.outboundPolicy === "allow_any"
      );
    this.#pinned = plan.pinned;
    this.#route = plan.route;
    if (plan.cluster !== this.#cluster) {
      if (!plan.cluster.claimConnection()) return false;
      this.#cluster.releaseConnection();
      this.#cluster = plan.cluster;
      this.#continueAt(this.#sameEndpoint);
      this.#record(this.#target);
    } else this.#updateTarget();
    return true;
  }

  #updateTarget(): void {
    this.#continueAt(this.#target?.current ?? this.#record(this.#sameEndpoint));
  }

  /** The flow's endpoint among the current choices, even if another resource now declares it. */
  get #sameEndpoint(): Target | undefined {
    const before = this.#target;
    if (before === undefined) return undefined;
    const choices = this.#pinned === undefined ? this.#cluster.view.targets : [this.#pinned];
    return choices.find((choice) => isSameEndpoint(before, choice));
  }

  #continueAt(target: Target | undefined): void {
    const selected = this.#selected;
    if (target === undefined || selected === undefined || this.#belongsElsewhere(target)) {
      this.#leave();
      return;
    }
    const [before, now] = [selected.target.dialOpaque, target.dialOpaque];
    selected.target = target;
    if (before === now || before.is !== "mesh" || now.is !== "mesh") return;
    // The flow's next session can bind the source port only if this one shares it.
    if (this.#link.current?.state === "ready" && sessionKeyOf(before) !== sessionKeyOf(now))
      this.#link.current.retire();
  }

  /**
   * True if consistent hashing now selects another endpoint. All flows with one key must reach the
   * same endpoint, and old flows last as long as their programs. A flow at a fallback dials that
   * endpoint, and stays until the session is ready.
   */
  #belongsElsewhere(target: Target): boolean {
    const chosen = this.#hash === undefined ? target : this.#choose();
    if (chosen === target) return false;
    if (this.#selected?.isFallback !== true || chosen?.dialOpaque.is !== "mesh") return true;
    const session = this.#sessions.to(this.#fromProgram(chosen.dialOpaque));
    return session?.state === "ready" && this.#link.queued.length === 0;
  }

  /** Called when a host goes down or recovers. */
  hostsChanged(): void {
    const target = this.#target;
    if (target === undefined || (this.suspects(target) && this.#startCheck())) return;
    if (!this.#cluster.shouldFailOver(target) && !this.#belongsElsewhere(target)) return;
    this.affinity.clear();
    this.#leave();
  }

  /** `limited` is the decision id, if a RateLimit dropped any datagrams. */
  end(limited?: string): void {
    if (this.isOver) return;
    if (this.#state === "active")
      for (const record of [this.affinity, this.#idRecord]) record.clear();
    this.#state = "ended";
    const target = this.#target;
    this.#leave();
    this.#previous?.close();
    this.#cluster.releaseConnection();
    const { flows } = this.#sessions;
    if (flows.get(this.affinity.key) === this) flows.delete(this.affinity.key);
    this.#sessions.endFlow(this.id);
    releaseFlow(this.#udp, this.#ends.caller);
    const flags = limited !== undefined ? "RL" : this.#family === undefined ? "UF" : "-";
    this.#family?.closed(flags);
    if (flags === "UF") this.#ends.gatewayClient?.ingress?.countConnection("failed");
    const { accessLog, clock } = this.#udp.proxy.deps;
    if (!accessLog.wantsEnd(flags)) return;
    const { from, original, gatewayClient } = this.#ends;
    const record = datagramRecord(flags, this.#counters, {
      startedAt: clock.wallMs() - (clock.nowMs() - this.#startMs),
      durationMs: clock.nowMs() - this.#startMs,
      upstreamHost: target?.endpoint.id,
      upstreamCluster: this.#cluster.view.name,
      route: this.#route ?? "default",
      details: undefined,
      decision: limited,
      downstreamAddress: `${from.address}:${from.port}`,
      downstreamIdentity: gatewayClient === undefined ? this.#client.identity : undefined,
      localAddress: `${original.address}:${original.port}`,
      serverName: undefined,
    });
    const traffic = this.#family?.traffic ?? trafficOf(this.#client, this.#cluster, target);
    accessLog.ended(recordedCall(traffic, flags !== "-", record));
  }
}

const isSameEnd = (a: OriginalDestination, b: OriginalDestination | undefined): boolean =>
  a.address === b?.address && a.port === b.port;

function isSameEndpoint({ dialOpaque: a }: Target, { dialOpaque: b }: Target): boolean {
  if (a.is !== b.is || !isSameEnd(a, b)) return false;
  if (a.is !== "mesh" || b.is !== "mesh") return true;
  return (
    a.as === b.as && a.serverName === b.serverName && a.peers.some((id) => b.peers.includes(id))
  );
}

function familyOf(
  { proxy }: UdpContext,
  client: ClientView,
  cluster: UpstreamCluster,
  target: Target,
): FlowFamily {
  target.flowFamilies ??= new CallerFamilies();
  return (
    target.flowFamilies.get(client.party) ??
    target.flowFamilies.add(new FlowFamily(proxy.deps.metrics, trafficOf(client, cluster, target)))
  );
}

const trafficOf = (
  client: ClientView,
  cluster: UpstreamCluster,
  target: Target | undefined,
): Traffic => ({
  reporter: "source",
  source: client.party,
  destination: target === undefined ? UNKNOWN_PARTY : endpointParty(target),
  service: cluster.view.service ?? { host: "unknown", name: "unknown", namespace: "unknown" },
  security: target?.endpoint.mesh ? "mutual_tls" : "none",
});
