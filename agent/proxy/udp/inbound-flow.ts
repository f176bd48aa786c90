// One client's UDP flow to a local app. It is authorized when it starts and whenever the snapshot
// changes. A denied flow is remembered, so it costs one decision instead of one per datagram. If it
// is allowed later, it starts afresh.

import type { AppSocket, DatagramEvents, IpFields, Path } from "#agent/base/net/datagrams.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { recordedCall } from "#agent/contracts/logs/logged-call.ts";
import { auditPoliciesKey } from "#agent/observe/logs/policy-log.ts";
import { FlowFamily } from "#agent/observe/metrics/flow-metrics.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import type { Share } from "#agent/proxy/connection/caller-shares.ts";
import {
  type Arrival,
  appTarget,
  type Inbound,
  inboundTraffic,
  trafficKey,
} from "#agent/proxy/context/arrival.ts";
import { type Refusal, refusalOf } from "#agent/proxy/inbound/tcp.ts";
import { type PortRecord, PortWait } from "#agent/proxy/udp/flow-file/source-ports.ts";
import { isSameOwner, SIP_IDLE_MS } from "#agent/proxy/udp/protocols/addressed-replies.ts";
import { isSipMessage, SipPorts } from "#agent/proxy/udp/protocols/sip-ports.ts";
import { isTftpRequest, type Sender, TftpSocket } from "#agent/proxy/udp/protocols/tftp-socket.ts";
import { DontFragment } from "./dont-fragment.ts";
import { FlowLimit } from "./flow-limit.ts";
import { datagramRecord, type FlowCounters } from "./flow-record.ts";
import type { Flow } from "./flow-table.ts";
import { releaseFlow, type UdpContext } from "./udp-context.ts";

export interface InboundEnds {
  readonly caller: Caller;
  /** The share that the flow counts against. */
  readonly share: Share;
  readonly arrival: Arrival;
  /** The source port of the client's agent, or of a client without an agent. */
  readonly peerPort: number;
  readonly record: PortRecord;
  /** The path to a mesh client. */
  readonly path?: Path | undefined;
  /** Called once, if a datagram must wait for the flow's former port. */
  onPortInUse?(): void;
  /** Tells a mesh client that the app's port is closed. */
  refuse?(): void;
  reply(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): boolean;
}

/** Bounds the work that a peer's requests cause. */
const REBIND_MS = 100;

const zeroCounters = (): FlowCounters => ({ receivedBytes: 0, sentBytes: 0, received: 0, sent: 0 });

export class InboundFlow implements Flow {
  lastMs: number;
  readonly #udp: UdpContext;
  readonly #ends: InboundEnds;
  #startMs: number;
  #counters: FlowCounters = zeroCounters();
  readonly #family: FlowFamily;
  #inbound: Inbound;
  #refusal: Refusal | undefined;
  readonly #limit: FlowLimit;
  #app: AppSocket | undefined;
  #dontFragment: DontFragment | undefined;
  /** Set until the first datagram, which shows the protocol. */
  #detectProtocol: ((bytes: Uint8Array, start: number, end: number) => void) | undefined;
  sipPorts: SipPorts | undefined;
  /** False without a port, with the client's own port, and once a later session has the record. */
  ownsRecord = false;
  #wait: PortWait | undefined;
  #needsFormerPort: boolean;
  #isShared = false;
  #isUnreachable = false;
  isOver = false;

  /** The caller has already counted the flow against its share. */
  constructor(udp: UdpContext, inbound: Inbound, ends: InboundEnds) {
    this.#udp = udp;
    this.#inbound = inbound;
    this.#ends = ends;
    this.#needsFormerPort = ends.record.former !== undefined;
    this.#startMs = udp.proxy.context.nowMs();
    this.lastMs = this.#startMs;
    this.#family = inbound.view.flowFamily(
      trafficKey(inbound, ends.caller),
      () => new FlowFamily(udp.proxy.deps.metrics, inboundTraffic(inbound, ends.caller)),
    );
    this.#limit = new FlowLimit(udp.proxy, inbound, ends.caller);
    // As for a connection, a denial ends the flow for metrics and the log.
    this.#refusal = refusalOf(udp.proxy, inbound, ends.caller, undefined, true);
    if (this.#refusal === undefined) this.#openApp();
    else {
      this.#family.denied(this.#refusal.fault);
      this.#finish();
    }
  }

  get arrival(): Arrival {
    return this.#ends.arrival;
  }
  get caller(): Caller {
    return this.#ends.caller;
  }

  renewRecord(): void {
    if (this.ownsRecord) this.#ends.record.renew();
  }

  /** Also applies to a port that the flow binds later. */
  sharePort(): void {
    this.#isShared = true;
    if (this.ownsRecord && this.#app !== undefined) this.#ends.record.share(this.#app);
    this.ownsRecord = false;
  }

  /** True if a later session has bound the port since sharePort(). */
  isTakenOver(): boolean {
    this.#ends.record.load();
    return !this.ownsRecord && this.#ends.record.former?.isShared === false;
  }

  get extraIdleMs(): number {
    return this.sipPorts === undefined ? 0 : SIP_IDLE_MS;
  }

  get isAllowed(): boolean {
    return !this.isOver && this.#refusal === undefined;
  }

  /** Tries the former port again, if another socket had it. */
  rebind(): void {
    const nowMs = this.#udp.proxy.context.nowMs();
    if (!this.#needsFormerPort || !this.isAllowed || nowMs - this.lastMs < REBIND_MS) return;
    this.lastMs = nowMs;
    this.#reopen(false);
  }

  /** Returns false if the flow still waits for its former port. */
  #reopen(acceptsAnyPort: boolean): boolean {
    if (!this.#needsFormerPort || !this.isAllowed) return true;
    this.#needsFormerPort = !acceptsAnyPort;
    this.#ends.record.load();
    this.#openApp();
    return !this.#needsFormerPort;
  }

  #openApp(): void {
    const { arrival, caller, peerPort, record } = this.#ends;
    const { address, port, from, isPublished, isNeighbour } = appTarget(
      this.#inbound,
      arrival,
      caller,
    );
    const fromPort = arrival.is === "plain" && record.former === undefined ? peerPort : undefined;
    const needsFormerPort = this.#needsFormerPort;
    const call = {
      address,
      port,
      from,
      fromPort,
      formerPort: record.former,
      needsFormerPort,
      isPublished,
      isNeighbour,
    };
    const events: DatagramEvents = {
      onDatagram: (bytes, start, end, ipFields) =>
        this.#runProtected(() => this.#onReply(bytes, start, end, ipFields)),
      onRefused: () => {
        this.#isUnreachable = true;
        this.#udp.drops.add("unreachable");
        this.#runProtected(() => this.#ends.refuse?.());
      },
      onNotSent: (datagrams) => this.#udp.drops.add("not_sent", datagrams),
    };
    const opened = this.#udp.datagrams.callApp(call, events);
    if (typeof opened === "string") this.#isUnreachable = !needsFormerPort;
    else {
      this.#app = opened;
      this.#needsFormerPort = false;
      if (opened.localPort !== fromPort) this.#recordPort(opened.localPort);
      this.#family.opened();
      if (arrival.is !== "mesh") return;
      this.#dontFragment = new DontFragment(this.#udp, opened.replyEnds);
      this.#detectProtocol = (bytes, start, end) => {
        this.#detectProtocol = undefined;
        if (isTftpRequest(bytes, start, end)) {
          this.#app = new TftpSocket(opened, events, (sender) => this.#senderAt(sender, call));
          this.#dontFragment = undefined; // that socket reports no IpFields
        } else if (this.#inbound.at.port.mtls === "strict" && isSipMessage(bytes, start, end))
          this.sipPorts ??= new SipPorts();
      };
    }
  }

  #recordPort(port: number): void {
    const { record } = this.#ends;
    // A later session has the recorded port.
    if (this.#isShared && port !== (record.former?.port ?? port)) return;
    this.ownsRecord = true;
    if (this.#isShared) this.sharePort();
    else record.set(port);
  }

  /** A server may bind its port as root, and open further sockets as the workload's user. */
  #senderAt(sender: OriginalDestination, app: OriginalDestination): Sender {
    const { deps, clientChanges } = this.#udp.proxy;
    if (!deps.isLocalAddress(sender.address)) return "other";
    const client = { address: this.caller.address, port: this.#app?.localPort ?? 0 };
    const owner = deps.ownerOf(sender, client, true);
    if (owner === undefined) return "closed";
    const { namespace, name } = this.#inbound.workload;
    const isOwn =
      isSameOwner(owner, deps.ownerOf(app, client, true)) ||
      clientChanges.selects(`${namespace}/${name}`, owner);
    if (!isOwn) this.#udp.drops.add("denied");
    return isOwn ? "server" : "other";
  }

  take(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    this.lastMs = this.#udp.proxy.context.nowMs();
    if ((this.#needsFormerPort && this.isAllowed) || this.#wait?.isActive === true) {
      if (this.#wait === undefined) this.#ends.onPortInUse?.();
      this.#wait ??= new PortWait(this.#udp, {
        open: (acceptsAnyPort) => this.#reopen(acceptsAnyPort),
        send: (queued) => this.take(queued.bytes, 0, queued.bytes.length, queued.ipFields),
      });
      this.#wait.add({ bytes: bytes.slice(start, end), ipFields });
      return;
    }
    if (this.#refusal?.by === "host_firewall") this.#retryFirewall();
    this.#detectProtocol?.(bytes, start, end);
    if (this.#refusal !== undefined) this.#udp.drops.add("denied");
    else if (this.#limit.refuses(this.lastMs)) this.#udp.drops.add("rate_limited");
    else if (this.#app?.send(bytes, start, end, ipFields) === true) {
      this.#dontFragment?.onPeerDatagram();
      this.sipPorts?.read(bytes, start, end);
      this.#counters.received++;
      this.#counters.receivedBytes += end - start;
      this.#family.received(end - start);
    } else this.#udp.drops.add(this.#app === undefined ? "unreachable" : "not_sent");
  }

  /** No snapshot follows a change of the host's firewall. */
  #retryFirewall(): void {
    const by = this.#udp.proxy.hostAccess.keptOutBy(this.#inbound, this.caller);
    if (by === undefined) this.refresh(this.#inbound);
  }

  #onReply(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    this.lastMs = this.#udp.proxy.context.nowMs();
    this.#isUnreachable = false;
    const { path } = this.#ends;
    if (path && this.#dontFragment?.admits(bytes, start, end, ipFields, path) === false) return;
    // reply() counts a drop.
    if (this.#ends.reply(bytes, start, end, ipFields)) this.countReply(end - start);
  }

  countReply(bytes: number): void {
    this.#counters.sent++;
    this.#counters.sentBytes += bytes;
    this.#family.sent(bytes);
  }

  /** Applies a new snapshot. */
  refresh(inbound: Inbound): void {
    const [before, now] = [this.#inbound, inbound].map(({ workload }) =>
      auditPoliciesKey(workload.authorization),
    );
    const wasRefused = this.#refusal !== undefined;
    const allowedAt = wasRefused ? undefined : this.#inbound;
    this.#inbound = inbound;
    this.#limit.update(inbound);
    this.#refusal = refusalOf(
      this.#udp.proxy,
      inbound,
      this.#ends.caller,
      undefined,
      before !== now,
      allowedAt,
    );
    if (wasRefused) this.#restart();
    if (this.#refusal === undefined) {
      if (this.#app === undefined) this.#openApp();
    } else if (!wasRefused) this.#finish();
  }

  #restart(): void {
    this.#startMs = this.#udp.proxy.context.nowMs();
    this.#counters = zeroCounters();
    this.#isUnreachable = false;
    this.#limit.decision = undefined;
  }

  #runProtected(task: () => void): void {
    try {
      task();
    } catch (error) {
      this.#udp.proxy.deps.bug(error);
      this.end();
    }
  }

  end(): void {
    if (this.isOver) return;
    this.isOver = true;
    this.#wait?.cancel();
    if (this.ownsRecord) this.#ends.record.clear();
    releaseFlow(this.#udp, this.#ends.share);
    if (this.#refusal === undefined) this.#finish();
  }

  #finish(): void {
    if (this.#needsFormerPort && this.#refusal === undefined) return; // it never opened
    this.#app?.close();
    this.#app = undefined;
    this.#detectProtocol = undefined;
    const flags = this.#isUnreachable ? "UF" : this.#limit.decision === undefined ? "-" : "RL";
    this.#family.closed(flags);
    this.#log(flags);
  }

  #log(flags: string): void {
    const { accessLog, clock } = this.#udp.proxy.deps;
    if (!accessLog.wantsEnd(flags, this.#refusal !== undefined)) return;
    const { appAddress, appPort } = this.#inbound.at.port;
    const { arrival, caller, peerPort } = this.#ends;
    const durationMs = clock.nowMs() - this.#startMs;
    const record = datagramRecord(flags, this.#counters, {
      startedAt: clock.wallMs() - durationMs,
      durationMs,
      upstreamHost: `${appAddress}:${appPort}`,
      upstreamCluster: `inbound|${appPort}||`,
      route: "default",
      details: this.#refusal?.details,
      decision: this.#refusal?.decision ?? this.#limit.decision,
      downstreamAddress: `${caller.address}:${peerPort}`,
      downstreamIdentity: caller.identity,
      localAddress: `${appAddress}:${appPort}`,
      serverName: arrival.is === "mesh" ? arrival.serverName : undefined,
    });
    const isFailed = flags !== "-" || this.#refusal !== undefined;
    accessLog.ended(recordedCall(this.#family.traffic, isFailed, record));
  }
}
