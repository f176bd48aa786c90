// One client's UDP flow to a local app. It is authorized when it starts and whenever the snapshot
// changes. A denied flow is remembered, so it costs one decision instead of one per datagram. If it
// is allowed later, it starts afresh.

import { recordedCall } from "#agent/base/format/logged-call.ts";
import type { DatagramSocket, IpFields } from "#agent/base/net/datagrams.ts";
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
  /** Tells a mesh client that the app's port is closed. */
  refuse?(): void;
  reply(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): boolean;
}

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
  #app: DatagramSocket | undefined;
  #isUnreachable = false;
  isOver = false;

  /** The caller has already counted the flow against its share. */
  constructor(udp: UdpContext, inbound: Inbound, ends: InboundEnds) {
    this.#udp = udp;
    this.#inbound = inbound;
    this.#ends = ends;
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
    else this.#finish();
  }

  get arrival(): Arrival {
    return this.#ends.arrival;
  }
  get caller(): Caller {
    return this.#ends.caller;
  }

  #openApp(): void {
    const { arrival, caller, peerPort } = this.#ends;
    const { address, port, from, isPublished, isNeighbour } = appTarget(
      this.#inbound,
      arrival,
      caller,
    );
    const fromPort = arrival.is === "plain" ? peerPort : undefined;
    const call = { address, port, from, fromPort, isPublished, isNeighbour };
    const opened = this.#udp.datagrams.callApp(call, {
      onDatagram: (bytes, start, end, ipFields) =>
        this.#runProtected(() => this.#onReply(bytes, start, end, ipFields)),
      onRefused: () => {
        this.#isUnreachable = true;
        this.#udp.drops.add("unreachable");
        this.#runProtected(() => this.#ends.refuse?.());
      },
      onNotSent: (datagrams) => this.#udp.drops.add("not_sent", datagrams),
    });
    if (typeof opened === "string") this.#isUnreachable = true;
    else {
      this.#app = opened;
      this.#family.opened();
    }
  }

  take(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    this.lastMs = this.#udp.proxy.context.nowMs();
    if (this.#refusal !== undefined) this.#udp.drops.add("denied");
    else if (this.#limit.refuses(this.lastMs)) this.#udp.drops.add("rate_limited");
    else if (this.#app?.send(bytes, start, end, ipFields) === true) {
      this.#counters.received++;
      this.#counters.receivedBytes += end - start;
      this.#family.received(end - start);
    } else this.#udp.drops.add(this.#app === undefined ? "unreachable" : "not_sent");
  }

  #onReply(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    this.lastMs = this.#udp.proxy.context.nowMs();
    this.#isUnreachable = false;
    if (!this.#ends.reply(bytes, start, end, ipFields)) return; // reply() has counted the drop
    this.#counters.sent++;
    this.#counters.sentBytes += end - start;
    this.#family.sent(end - start);
  }

  /** Applies a new snapshot. */
  refresh(inbound: Inbound): void {
    const [before, now] = [this.#inbound, inbound].map(({ workload }) =>
      auditPoliciesKey(workload.authorization),
    );
    this.#inbound = inbound;
    this.#limit.update(inbound);
    const wasRefused = this.#refusal !== undefined;
    this.#refusal = refusalOf(
      this.#udp.proxy,
      inbound,
      this.#ends.caller,
      undefined,
      before !== now,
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
    releaseFlow(this.#udp, this.#ends.share);
    if (this.#refusal === undefined) this.#finish();
  }

  #finish(): void {
    this.#app?.close();
    this.#app = undefined;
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
