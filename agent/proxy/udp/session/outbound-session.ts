// The dialling end of a datagram session between agents. There is one per source identity and
// target, shared by all flows between them.
//
//   dialling --authenticated, READY--> ready --RETIRE, no new keys--> retired (only receives) --lingerMs--> over
//       \--refused, dialTimeoutMs--> over        \--connection closed--> over
//
// A ready session replaces its keys in place, so that the app sees no new source port
// (docs/design/mesh-protocol.md). For the same reason it outlasts an outage of up to outageMs.
import { addressText } from "#agent/base/net/address-text.ts";
import type { IpFields, RemoteSocket } from "#agent/base/net/datagrams.ts";
import { handshakeGraceMs, type MeshTarget, type Stream } from "#agent/base/net/net.ts";
import type { Deadline } from "#agent/base/timer-wheel.ts";
import { probePeer } from "#agent/contracts/mesh/peer-waits.ts";
import { ErrorBoundary } from "#agent/proxy/connection/error-boundary.ts";
import { flowForPort, type ProgramFlow } from "#agent/proxy/udp/protocols/addressed-replies.ts";
import type { UdpContext } from "#agent/proxy/udp/udp-context.ts";
import { handshakeOf, KeyPhases, sessionIdOf } from "./key-phases.ts";
import { PathMonitor } from "./path-monitor.ts";
import { RekeyConnection } from "./rekey-connection.ts";
import { ReopenRequests } from "./reopen-requests.ts";
import {
  ADDRESSED_FLOW,
  CONTROL_FLOW,
  FLOW_ID_BYTES,
  greeting,
  HELLO,
  MessageBuffer,
  PORT_BYTES,
  READY,
  REKEYED,
  RENEW,
  RESUME,
  RETIRE,
  SECRET_BYTES,
} from "./session-messages.ts";
import { SessionTransport } from "./session-transport.ts";

export interface SessionUser extends ProgramFlow {
  /** Unique among the thread's flows. */
  readonly id: number;
  /** The start of its idle timeout. */
  lastMs: number;
  ready(): void;
  /** Called when the flow needs another session soon. */
  onRetired(): void;
  /** Called if the app's port is closed. */
  onRefused(): void;
  /** `port` is set if the app addressed the reply to that port of the program. */
  onReply(bytes: Uint8Array, start: number, end: number, ipFields: IpFields, port?: number): void;
  /** Called when the session has ended. */
  lost(code: string): void;
}

/** After an outage, keepalive and its watch end a connection's silence within this time. */
const RECOVERY_MS = 3_000;

export class OutboundSession extends ErrorBoundary {
  readonly as: string;
  readonly users = new Map<number, SessionUser>();
  readonly reopens: ReopenRequests;
  /** Bytes that its flows have queued for it. */
  queuedBytes = 0;
  state: "dialling" | "ready" | "retired" | "over" = "dialling";
  quietSinceMs: number;
  /** Once the session is over, it is set only if the next one should resume it. */
  id: Uint8Array | undefined;
  readonly #udp: UdpContext;
  readonly #target: MeshTarget;
  readonly #limit: Deadline;
  readonly #path: PathMonitor;
  readonly #onOver: (code: string) => void;
  readonly #secret: Uint8Array;
  readonly #peerSecret = new MessageBuffer(SECRET_BYTES);
  #stream: Stream;
  #isExtended = false;
  #socket: RemoteSocket | undefined;
  #keys: KeyPhases | undefined;
  #transport: SessionTransport | undefined;
  #rekey: RekeyConnection | undefined;
  #isRenewalDue = false;
  #retiredMs = 0;
  #isProbing = false;

  /** `id` names the session to resume. */
  constructor(
    udp: UdpContext,
    target: MeshTarget,
    id: Uint8Array | undefined,
    onOver: (code: string) => void,
  ) {
    super(udp.proxy.context);
    this.#udp = udp;
    this.#target = target;
    this.as = target.as;
    this.id = id;
    this.#onOver = onOver;
    this.#secret = udp.datagrams.crypto.randomBytes(SECRET_BYTES);
    this.quietSinceMs = this.context.nowMs();
    this.#limit = this.context.deadline(() => this.#onLimit());
    this.#limit.set(this.quietSinceMs + udp.bounds.dialTimeoutMs);
    this.#path = new PathMonitor(udp, {
      isSilent: () => this.isSilent,
      ping: () => this.runProtected(() => this.#ping()),
      onSuspect: () => this.runProtected(() => this.#checkAddress()),
      onBlocked: (isBlocked) =>
        udp.reportPath?.(addressText(target.address, target.port), isBlocked),
      onDead: () => this.#replace(),
    });
    this.reopens = new ReopenRequests(udp, (ids) => this.runProtected(() => this.#ping(ids)));
    this.#stream = this.context.deps.network.dial(target, this);
  }

  /** True if nothing may be sent any more. */
  get isSpent(): boolean {
    return this.#keys?.cipher.isSpent === true || this.#keys?.peerExpiry?.isExpired === true;
  }

  /** True in the first half of a retirement. The second half is left for the last replies. */
  get sendsWhileRetired(): boolean {
    if (this.state !== "retired" || this.isSpent) return false;
    return this.context.nowMs() - this.#retiredMs < this.#udp.bounds.lingerMs / 2;
  }

  /** True while the peer's host does not respond. */
  get isSilent(): boolean {
    return this.#stream.isSilent === true;
  }

  /** If the peer's host responds but this connection does not, a firewall has lost its state. */
  onSilence(): void {
    if (this.#isProbing || this.state !== "ready") return;
    const { network, wheel } = this.context.deps;
    const { address, port } = this.#target;
    this.#isProbing = true;
    probePeer("host", { address, port }, { network, timers: wheel }, (result) =>
      wheel.after(RECOVERY_MS, () => {
        this.#isProbing = false;
        if (!this.isSilent || this.state !== "ready") return;
        if (result === "listening") this.runProtected(() => this.#end("retired"));
        else this.onSilence();
      }),
    );
  }

  /** Requests new keys. A handshake in progress may use the old certificate, so another follows. */
  renew(): void {
    this.#isRenewalDue = true;
    this.checkKeys();
  }

  /** Starts a rekey if one is due. Retires a session with spent keys or without flows. */
  checkKeys(): void {
    const keys = this.#keys;
    if (this.state !== "ready" || keys === undefined || this.#socket === undefined) return;
    const isDue = this.#isRenewalDue || keys.cipher.isHalfSpent || keys.peerExpiry?.isExpiring;
    if (isDue !== true) return;
    if (this.isSpent || this.users.size === 0) this.retire();
    else if (this.#rekey === undefined && !this.isSilent) {
      this.#isRenewalDue = false;
      this.#startRekey(() => this.#end("retired")); // the next session resumes this one
    }
  }

  #startRekey(onFailure: () => void): void {
    if (this.#rekey !== undefined || this.#socket === undefined) return;
    this.#rekey = new RekeyConnection(this.#udp, this.#target, this.#socket.localPort, {
      onHandshake: (handshake) => this.#keys?.prepare(handshake),
      onFailure,
    });
  }

  #onLimit(): void {
    const graceMs =
      this.state === "dialling" && !this.#isExtended ? handshakeGraceMs(this.#stream) : 0;
    this.#isExtended = true;
    if (graceMs > 0) this.#limit.set(this.context.nowMs() + graceMs);
    else this.#end("ETIMEDOUT");
  }

  #ping(payload: Uint8Array = new Uint8Array(0)): void {
    if (!this.isSpent) this.send(CONTROL_FLOW, payload, 0, payload.length, 0);
  }

  /**
   * The acceptor confirms a rekey only if it comes from the session's address. If it does, or if
   * the dial fails, the loss has another cause, and the flows keep their source ports.
   */
  #checkAddress(): void {
    this.#startRekey(() => (this.#rekey?.isSent === true ? this.#replace() : this.#closeRekey()));
  }

  #replace(): void {
    const { address, port } = this.#target;
    this.#udp.proxy.deps.log.warn(
      "replacing a UDP session whose datagrams do not arrive; check NAT and firewalls towards the peer",
      { peer: address, port },
    );
    this.#end("retired"); // without lingering, or flows would send on it while they dial
  }

  #onRekeyed(): void {
    this.#closeRekey();
    this.#keys?.advance();
    this.#path.receivedByTcp();
    this.checkKeys();
  }

  #closeRekey(): void {
    this.#rekey?.close();
    this.#rekey = undefined;
  }

  /**
   * Call it only while the session is ready. Returns false if the datagram was dropped, which is
   * counted.
   */
  send(flow: number, bytes: Uint8Array, start: number, end: number, ipFields: IpFields): boolean {
    const isSent = this.#transport?.send(flow, bytes, start, end, ipFields) === true;
    if (this.state === "ready") this.#path.sent();
    return isSent;
  }

  pathBytes(bypassesCache?: boolean): number {
    return this.#transport?.pathBytes(bypassesCache) ?? 0;
  }

  /** Makes flows dial again, and keeps receiving for lingerMs. See `sendsWhileRetired`. */
  retire(): void {
    if (this.state === "over" || this.state === "retired") return;
    if (this.state === "dialling") {
      this.#end("retired");
      return;
    }
    this.state = "retired";
    this.reopens.stop();
    this.#path.stop();
    this.#closeRekey();
    this.#retiredMs = this.context.nowMs();
    this.#limit.set(this.#retiredMs + this.#udp.bounds.lingerMs);
    this.#stream.write(Uint8Array.of(RETIRE), 0, 1);
    for (const user of this.users.values()) user.onRetired();
  }

  close(): void {
    this.#end("closed");
  }

  protected override opened(stream: Stream): void {
    this.#stream = stream;
    stream.tlsControl?.setUserTimeout(this.#udp.bounds.outageMs);
    const { datagrams } = this.#udp;
    const ports = { from: undefined, to: this.#target.port };
    const socket = datagrams.connectAlongside(stream, ports, {
      onDatagram: (bytes, start, end, ipFields) =>
        this.runProtected(() => this.#arrived(bytes, start, end, ipFields)),
      onRefused: () => {
        this.#udp.drops.add("not_sent");
        // The peer has lost the session, and a firewall drops our keepalive probes or its reset.
        if (this.isSilent) this.runProtected(() => this.#end("ECONNREFUSED"));
      },
      onNotSent: (datagrams) => this.#udp.drops.add("not_sent", datagrams),
    });
    if (typeof socket === "string") {
      this.#end(socket);
      return;
    }
    this.#socket = socket;
    const hello = Uint8Array.of(
      ...greeting(this.id === undefined ? HELLO : RESUME, socket.localPort, this.#secret),
      ...(this.id ?? []),
    );
    if (stream.write(hello, 0, hello.length) !== hello.length) this.#end("EPIPE");
  }

  protected received(_stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    const first = this.#peerSecret.read(bytes, start, end);
    for (let at = first; at < end && this.state !== "over"; at++) this.#onMessage(bytes[at]);
  }

  #onMessage(message: number | undefined): void {
    const isDialling = this.state === "dialling";
    if (message === REKEYED && this.state === "retired") return; // it crossed the retirement
    if (message === READY && isDialling) this.#becomeReady();
    else if (message === RETIRE && !isDialling) this.retire();
    else if (message === RENEW && !isDialling) this.renew();
    else if (message === REKEYED && this.#rekey?.isSent === true) this.#onRekeyed();
    else this.#end("protocol");
  }

  #becomeReady(): void {
    const socket = this.#socket;
    if (socket === undefined) throw new Error("the session has no socket");
    const secrets = { dialler: this.#secret, acceptor: this.#peerSecret.bytes };
    const handshake = handshakeOf(this.#udp, this.#stream, secrets);
    this.id = sessionIdOf(this.#udp, handshake);
    this.#keys = new KeyPhases(this.#udp, "dialler", handshake);
    this.#transport = new SessionTransport(
      this.#udp,
      this.#keys,
      socket,
      this.#onPayload.bind(this),
    );
    // The first keys must not be recoverable after a rekey.
    for (const secret of Object.values(secrets)) secret.fill(0);
    this.state = "ready";
    this.#limit.cancel();
    this.reopens.start();
    for (const user of [...this.users.values()]) user.ready();
    this.checkKeys();
  }

  #arrived(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    const outcome = this.#keys?.open(bytes, start, end) ?? "forged";
    if (outcome !== "opened") {
      this.#udp.drops.add(outcome);
      return;
    }
    this.#path.received();
    this.#transport?.receive(bytes, start, end, ipFields);
  }

  #onPayload(id: number, bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    if (id === CONTROL_FLOW) {
      if (end - start !== FLOW_ID_BYTES) return; // the answer to a ping
      const flow = new DataView(bytes.buffer, bytes.byteOffset).getUint32(start);
      this.users.get(flow)?.onRefused();
      return;
    }
    if (id === ADDRESSED_FLOW) {
      this.#onAddressed(bytes, start, end, ipFields);
      return;
    }
    const user = this.users.get(id);
    if (user === undefined) this.#udp.drops.add("no_flow");
    else user.onReply(bytes, start, end, ipFields);
  }

  /** Each thread's session of this identity gets a copy, so a missing flow is no loss. */
  #onAddressed(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void {
    if (end - start < PORT_BYTES) return;
    const port = new DataView(bytes.buffer, bytes.byteOffset).getUint16(start);
    const user = flowForPort(this.#udp.proxy, [...this.users.values()], port);
    user?.onReply(bytes, start + PORT_BYTES, end, ipFields, port);
  }

  protected writable(): void {}
  protected ended(): void {
    this.#end("ended");
  }
  protected closed(_stream: Stream, reason: { readonly is: string; readonly code?: string }): void {
    this.#end(reason.code ?? "ended");
  }
  protected abandon(): void {
    this.#end("bug");
  }

  #end(code: string): void {
    if (this.state === "over") return;
    // The end of an established session says nothing about the endpoint. The next dial does.
    const isReplaceable = this.state === "ready" && code !== "protocol" && code !== "bug";
    const how = this.state === "retired" || isReplaceable ? "retired" : code;
    // A retired session may have a successor already.
    const isResumable = isReplaceable || this.state === "dialling";
    if (!isResumable || code === "closed") this.id = undefined;
    this.state = "over";
    this.reopens.stop();
    this.#path.stop();
    this.#limit.cancel();
    this.#closeRekey();
    this.#stream.close();
    this.#socket?.close();
    const users = [...this.users.values()];
    this.#onOver(how);
    this.users.clear();
    for (const user of users) user.lost(how);
  }
}
