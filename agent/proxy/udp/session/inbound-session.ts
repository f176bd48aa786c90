// The accepting end of a datagram session between agents. Its mTLS connection authenticates the
// peer and names one port of one local workload.
//
//   fresh --HELLO or RESUME, READY--> ready --closed, protocol error, certificate expired--> over
//     \--REKEY, whose keys go to another session--> over
import type {
  CapturedDatagram,
  ContinuedFlow,
  DatagramSocket,
  IpFields,
  ReplyCandidate,
  ReplyEnds,
  SessionName,
  SessionRekey,
} from "#agent/base/net/datagrams.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { PeerExpiry } from "#agent/base/net/peer-expiry.ts";
import { UDP_RULES_SLOT } from "#agent/base/slots.ts";
import type { Deadline } from "#agent/base/timer-wheel.ts";
import { MEMBERSHIP_ID_CHARS } from "#agent/contracts/certificates/revoked-serials.ts";
import { callerOfPeer } from "#agent/proxy/connection/callers.ts";
import { ErrorBoundary } from "#agent/proxy/connection/error-boundary.ts";
import type { Arrival, Inbound } from "#agent/proxy/context/arrival.ts";
import { arrivalOf } from "#agent/proxy/udp/destination.ts";
import type { FlowFileDeps } from "#agent/proxy/udp/flow-file/file-record.ts";
import { PortRecord } from "#agent/proxy/udp/flow-file/source-ports.ts";
import { FlowTable } from "#agent/proxy/udp/flow-table.ts";
import { InboundFlow } from "#agent/proxy/udp/inbound-flow.ts";
import { claimFlow, type UdpContext } from "#agent/proxy/udp/udp-context.ts";
import { handshakeOf, KeyPhases, sessionIdOf } from "./key-phases.ts";
import {
  ADDRESSED_FLOW,
  CONTROL_FLOW,
  FLOW_ID_BYTES,
  GREETING_BYTES,
  HELLO,
  MessageBuffer,
  PORT_BYTES,
  READY,
  REKEY,
  REKEYED,
  RENEW,
  REOPENED_FLOWS_MAX,
  RESUME,
  RETIRE,
  SECRET_BYTES,
  SESSION_ID_BYTES,
} from "./session-messages.ts";
import { SessionTransport } from "./session-transport.ts";

/** In units of lingerMs: the dialler has stopped sending on a retired session, and still receives. */
const TAKEN_OVER_LINGERS = 0.75;
const RULES_POLL_MS = 20;

export interface InboundSessionFacts {
  readonly meshPort: number;
  /** Called if the connection brings the next keys of an existing session. */
  onRekey(rekey: SessionRekey): void;
  /** Called with the session that this one replaces. */
  onResume(lost: SessionName): void;
  /** Called with a flow whose port another session may hold. */
  onContinued(flow: ContinuedFlow): void;
  /** Called when the session has ended. */
  onOver(session: InboundSession): void;
}

export class InboundSession extends ErrorBoundary {
  readonly flows: FlowTable<number, InboundFlow>;
  /** Set by HELLO or RESUME. */
  name: SessionName | undefined;
  readonly #udp: UdpContext;
  /** Keeps the file after a hand-over, because datagrams in transit can still start flows. */
  readonly #records: FlowFileDeps;
  readonly #stream: Stream;
  readonly #facts: InboundSessionFacts;
  readonly #limit: Deadline;
  readonly #greeting = new MessageBuffer(GREETING_BYTES);
  readonly #resumedId = new MessageBuffer(SESSION_ID_BYTES);
  readonly #secret: Uint8Array;
  #inbound: Inbound;
  #socket: DatagramSocket | undefined;
  #keys: KeyPhases | undefined;
  #transport: SessionTransport | undefined;
  #peerUdpPort: number | undefined;
  #isRetired = false;
  #hasRequestedRenewal = false;
  #isOver = false;

  constructor(udp: UdpContext, inbound: Inbound, stream: Stream, facts: InboundSessionFacts) {
    super(udp.proxy.context);
    this.#udp = udp;
    this.#records = { flowFile: udp.flowFile, proxy: udp.proxy };
    this.#inbound = inbound;
    this.#stream = stream;
    this.#facts = facts;
    this.flows = new FlowTable(udp.bounds.sessionFlowsMax);
    this.#limit = this.context.deadline(() =>
      this.#isRetired ? this.flows.endIf((flow) => flow.isTakenOver()) : this.end(),
    );
    this.#limit.set(this.context.nowMs() + udp.bounds.dialTimeoutMs);
    this.#secret = udp.datagrams.crypto.randomBytes(SECRET_BYTES);
    stream.handler = this;
  }

  /** Sends this end's secret. If that fails, the session ends. */
  start(): void {
    if (this.#stream.write(this.#secret, 0, SECRET_BYTES) !== SECRET_BYTES) this.end();
  }

  get arrival(): Arrival {
    return arrivalOf(this.#stream);
  }
  /** The identity of the destination workload. */
  get identity(): string {
    return this.#inbound.workload.identity;
  }

  /** True if a new session may take its place at the limit. */
  get isEvictable(): boolean {
    return this.flows.size === 0 || this.#stream.isSilent === true;
  }

  /** Ends idle flows. An outage does not count as idle time, because the client may still be sending. */
  sweep(nowMs: number): void {
    // A peer that only receives meets no other check of its certificate.
    if (this.#keys?.peerExpiry?.isExpired === true) this.end();
    if (this.#stream.isSilent === true) for (const flow of this.flows.all()) flow.lastMs = nowMs;
    this.flows.endIdle(nowMs - this.#udp.bounds.flowIdleMs);
    for (const flow of this.flows.all()) flow.renewRecord();
  }

  protected override opened(): void {}
  protected received(stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    if (this.#socket !== undefined && end - start === 1 && bytes[start] === RETIRE) {
      this.#retire();
      return;
    }
    const next = this.#greeting.read(bytes, start, end);
    const last = this.#greeting.bytes[0] === RESUME ? this.#resumedId : this.#greeting;
    if (last.read(bytes, next, end) < end) this.end();
    else if (last.isComplete) this.#onGreeting(stream);
  }

  #onGreeting(stream: Stream): void {
    const [type, high = 0, low = 0] = this.#greeting.bytes;
    const port = high * 256 + low;
    const dialler = this.#greeting.bytes.subarray(-SECRET_BYTES);
    const handshake = handshakeOf(this.#udp, stream, { dialler, acceptor: this.#secret });
    // The first keys must not be recoverable after a rekey.
    for (const secret of [dialler, this.#secret]) secret.fill(0);
    if ((type === HELLO || type === RESUME) && port !== 0) {
      const nameOf = (id: Uint8Array): SessionName => ({
        peerAddress: stream.peerAddress,
        key: `${id.join()} ${this.peer} ${stream.mesh?.serverName}`,
      });
      if (type === RESUME) this.#facts.onResume(nameOf(this.#resumedId.bytes));
      this.name = nameOf(sessionIdOf(this.#udp, handshake));
      this.#peerUdpPort = port;
      this.#keys = new KeyPhases(this.#udp, "acceptor", handshake);
      this.#begin(stream, port);
      return;
    }
    if (type === REKEY && stream.mesh !== undefined) {
      const { identity, serverName } = stream.mesh;
      const { keyMaterial, peerExpiry } = handshake;
      const session = { peerAddress: stream.peerAddress, port, identity, serverName };
      this.#facts.onRekey({ ...session, keyMaterial, notAfterMs: peerExpiry?.notAfterMs });
    }
    this.end();
  }

  #begin(stream: Stream, port: number): void {
    const keys = this.#keys;
    if (this.#isOver || keys === undefined) return;
    const { slots, wheel } = this.context.deps;
    if (slots.read(UDP_RULES_SLOT) === 1) {
      wheel.after(RULES_POLL_MS, () => this.runProtected(() => this.#begin(stream, port)));
      return;
    }
    const { datagrams, drops } = this.#udp;
    const ports = { from: this.#facts.meshPort, to: port };
    const socket = datagrams.connectAlongside(stream, ports, {
      onDatagram: (bytes, start, end, ipFields) =>
        this.runProtected(() => this.#arrived(bytes, start, end, ipFields)),
      onRefused: () => drops.add("not_sent"),
      onNotSent: (datagrams) => drops.add("not_sent", datagrams),
    });
    if (typeof socket === "string") {
      this.#udp.proxy.deps.log.warn("cannot open a UDP socket for a peer's session", {
        reason: socket,
      });
      this.end();
      return;
    }
    this.#socket = socket;
    this.#transport = new SessionTransport(this.#udp, keys, socket, this.#onPayload.bind(this));
    this.#limit.cancel();
    stream.tlsControl?.setUserTimeout(this.#udp.bounds.outageMs);
    stream.tlsControl?.watchSilence();
    this.#sendMessage(READY);
  }

  /** Lets the next session bind the source ports of the flows. */
  #retire(): void {
    if (this.#isRetired) return;
    this.#isRetired = true;
    for (const flow of this.flows.all()) flow.sharePort();
    // With IPv6, the kernel can prefer the older socket, so that closes before the session does.
    this.#limit.set(this.context.nowMs() + this.#udp.bounds.lingerMs * TAKEN_OVER_LINGERS);
  }

  #sendMessage(message: number): void {
    if (this.#stream.write(Uint8Array.of(message), 0, 1) !== 1) this.end();
  }

  #arrived(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    const outcome = this.#keys?.open(bytes, start, end) ?? "forged";
    if (outcome !== "opened") {
      this.#udp.drops.add(outcome);
      if (outcome === "denied" && this.#keys?.peerExpiry?.isExpired === true) this.end();
      return;
    }
    this.#transport?.receive(bytes, start, end, ipFields);
  }

  #onPayload(id: number, bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    if (id === CONTROL_FLOW) {
      this.#reopenRecorded(bytes.slice(start, end));
      this.#reply(CONTROL_FLOW, bytes, start, start, 0);
      return;
    }
    const flow = this.flows.get(id) ?? this.#newFlow(id);
    if (flow === undefined) this.#udp.drops.add("connection_limit");
    else flow.take(bytes, start, end, ipFields);
  }

  /** Reopens flows of an earlier session, because the app may send before its client does. */
  #reopenRecorded(ids: Uint8Array): void {
    if (ids.length % FLOW_ID_BYTES !== 0 || ids.length > REOPENED_FLOWS_MAX * FLOW_ID_BYTES) return;
    const view = new DataView(ids.buffer, ids.byteOffset);
    for (let at = 0; at < ids.length; at += FLOW_ID_BYTES) {
      const id = view.getUint32(at);
      const known = this.flows.get(id);
      known?.rebind();
      if (known === undefined && this.#recordOf(id).former !== undefined) this.#newFlow(id, true);
    }
  }

  #recordOf(flow: number): PortRecord {
    return new PortRecord(this.#records, this.#ends, flow);
  }

  /** The verified sender and its target. */
  get #ends(): string {
    const { peerAddress, mesh } = this.#stream;
    return `${peerAddress} ${this.peer} ${mesh?.serverName}`;
  }

  /** Retires if it holds that flow's port. A firewall may have dropped the peer's RETIRE. */
  onContinuedElsewhere(ends: string, id: number): void {
    if (this.flows.get(id)?.ownsRecord === true && ends === this.#ends) this.handOver();
  }

  #newFlow(id: number, isReopened = false): InboundFlow | undefined {
    const { peerAddress: address, peerPort, mesh } = this.#stream;
    const share = mesh && callerOfPeer(this.context.shares, mesh, this.#stream);
    if (share === undefined || !claimFlow(this.#udp, share, this.flows, isReopened))
      return undefined;
    const flow = new InboundFlow(this.#udp, this.#inbound, {
      caller: { identity: mesh?.identity, address },
      share,
      arrival: this.arrival,
      peerPort,
      record: this.#recordOf(id),
      onPortInUse: () => {
        const inbound = { peerAddress: address, id };
        if (!this.#isRetired)
          this.#facts.onContinued({ key: this.#ends, inbound, hasDatagram: true });
      },
      path: this.#transport,
      refuse: () => this.#refuse(id),
      reply: (bytes, start, end, ipFields) => this.#reply(id, bytes, start, end, ipFields),
    });
    this.flows.add(id, flow);
    if (this.#isRetired) flow.sharePort();
    return flow;
  }

  /** The identity and the host that the peer's certificate proves. A renewal changes neither. */
  get peer(): string {
    const { mesh, peerSerial = "" } = this.#stream;
    return `${mesh?.identity} ${peerSerial.slice(0, MEMBERSHIP_ID_CHARS).toLowerCase()}`;
  }

  /** The flows that the policies allow, if the reply comes from this session's port. */
  #flowsFor({ from }: ReplyEnds): readonly InboundFlow[] {
    const { view, at } = this.#inbound;
    const sender = view.tables.udpInboundAt(from.address, from.port);
    if (sender?.workload !== at.workload || from.port !== at.port.appPort) return [];
    return this.flows.all().filter(({ isAllowed }) => isAllowed);
  }

  candidateFor(reply: ReplyEnds): ReplyCandidate | undefined {
    const flows = this.#flowsFor(reply);
    const mayUsePort = flows.some(({ sipPorts }) => sipPorts?.mayHave(reply.to.port) ?? true);
    return flows.length === 0 ? undefined : { peer: this.peer, mayUsePort };
  }

  sendAddressed(reply: CapturedDatagram): void {
    const { to, bytes, start, end, ipFields } = reply;
    const flow = this.#flowsFor(reply).at(-1);
    if (flow === undefined) return;
    flow.lastMs = this.context.nowMs();
    const payload = new Uint8Array(PORT_BYTES + end - start);
    new DataView(payload.buffer).setUint16(0, to.port);
    payload.set(bytes.subarray(start, end), PORT_BYTES);
    if (this.#reply(ADDRESSED_FLOW, payload, 0, payload.length, ipFields))
      flow.countReply(end - start);
  }

  #refuse(flow: number): void {
    const payload = new Uint8Array(FLOW_ID_BYTES);
    new DataView(payload.buffer).setUint32(0, flow);
    this.#reply(CONTROL_FLOW, payload, 0, FLOW_ID_BYTES, 0);
  }

  #reply(flow: number, bytes: Uint8Array, start: number, end: number, ipFields: IpFields): boolean {
    const isSent = this.#transport?.send(flow, bytes, start, end, ipFields) === true;
    if (this.#keys?.cipher.isHalfSpent === true && !this.#hasRequestedRenewal) this.renew();
    return isSent;
  }

  /** Requests new keys from the dialling peer. */
  renew(): void {
    if (this.#isOver || this.#socket === undefined) return;
    this.#hasRequestedRenewal = true;
    this.#sendMessage(RENEW);
  }

  /** Takes the keys if they are for this session, whose peer address the caller has compared. */
  rekey({ port, identity, serverName, keyMaterial, notAfterMs }: SessionRekey): boolean {
    const { mesh } = this.#stream;
    const isOwn =
      port === this.#peerUdpPort && identity === mesh?.identity && serverName === mesh.serverName;
    if (!isOwn || this.#keys === undefined) return false;
    const { clock } = this.#udp.proxy.deps;
    const peerExpiry = notAfterMs === undefined ? undefined : new PeerExpiry(notAfterMs, clock);
    this.#keys.prepare({ keyMaterial, peerExpiry });
    this.#keys.advance();
    this.#hasRequestedRenewal = false;
    this.#sendMessage(REKEYED);
    return true;
  }

  /** Sends the peer to the successor. */
  handOver(): void {
    if (this.#socket === undefined) this.end();
    else {
      this.#retire();
      this.#sendMessage(RETIRE);
    }
  }

  /** Applies a new snapshot. `inbound` is undefined if the port is no longer declared. */
  refresh(inbound: Inbound | undefined): void {
    // For another port of the app, the next session waits for the rules.
    if (inbound?.at.port.appPort !== this.#inbound.at.port.appPort) {
      this.end();
      return;
    }
    this.#inbound = inbound;
    for (const flow of this.flows.all()) flow.refresh(inbound);
  }

  protected writable(): void {}
  protected ended(): void {
    this.end();
  }
  protected closed(): void {
    this.end();
  }
  protected abandon(): void {
    this.end();
  }

  end(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#limit.cancel();
    for (const flow of this.flows.all()) flow.ownsRecord = false;
    this.flows.endAll();
    this.#socket?.close();
    this.#stream.close();
    this.#facts.onOver(this);
  }
}
