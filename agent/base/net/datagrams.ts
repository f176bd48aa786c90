// UDP interfaces between the data path and the kernel, implemented in agent/os. The bytes of an
// event are valid only while the handler runs, and the handler may overwrite them.
import type { OriginalDestination, Scratch, Stream } from "./net.ts";

/** Maximum UDP payload over IPv4: 65,535 minus both headers. */
export const DATAGRAM_BYTES_MAX = 65_507;

/** RFC 8899 5.1.2. A sender confirms this payload length before it probes. */
export const BASE_PLPMTU = 1_200;

/**
 * The IP header fields that travel with a datagram. Bits 0 to 7 are the TOS or traffic class (DSCP
 * and ECN, RFC 3168 5). Bits 8 to 15 are the TTL or hop limit, or 0 for the default. Bit 16 is
 * REASSEMBLED.
 */
export type IpFields = number;
export const tosOf = (ipFields: IpFields): number => ipFields & 255;
export const ttlOf = (ipFields: IpFields): number => (ipFields >> 8) & 255;
/** The datagram reached the agent in IPv4 fragments. */
export const REASSEMBLED = 1 << 16;

/** A copy of a datagram that cannot be sent yet. */
export interface QueuedDatagram {
  readonly bytes: Uint8Array;
  readonly ipFields: IpFields;
}

export interface DatagramEvents {
  onDatagram(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): void;
  /**
   * The peer's host reported by ICMP that the port is closed. The datagram is lost, but the socket
   * stays usable.
   */
  onRefused(): void;
  /**
   * This many datagrams accepted by send() are lost: the kernel's buffer was full for them or for
   * an earlier one, or another ICMP error arrived.
   */
  onNotSent(datagrams: number): void;
}

/** A connected UDP socket: receives only from its peer. */
export interface DatagramSocket {
  readonly localPort: number;
  /** The datagram is sent before the thread sleeps. Returns false if it is dropped. */
  send(bytes: Uint8Array, start: number, end: number, ipFields?: IpFields): boolean;
  /** Lets another socket of the agent bind the same port. Each reply then reaches one of them. */
  sharePort(): void;
  /** No event follows. */
  close(): void;
}

/** The source port that a flow had in another session or process. */
export interface FormerPort {
  readonly port: number;
  /** True if the flow's previous socket has called sharePort(). Otherwise the port must be free. */
  readonly isShared: boolean;
}

/** A socket to another agent, or to an endpoint without one. */
export interface RemoteSocket extends DatagramSocket, Path, Pick<AppSocket, "openUnconnected"> {}

export interface Path {
  /**
   * The longest UDP payload that the kernel sends unfragmented, or 0 without a route. The value is
   * cached for a second, unless an ICMP error arrives or the caller sets `bypassesCache`.
   */
  pathBytes(bypassesCache?: boolean): number;
}

export interface AppSocket extends DatagramSocket {
  /** Set if the app's replies have the client's address, and take the loopback route. */
  readonly replyEnds?: ReplyEnds | undefined;
  /** Opens a socket on the same address and port, for all other senders. Undefined: it failed. */
  openUnconnected?(onDatagram: OnDatagramFrom): UnconnectedSocket | undefined;
}

export type OnDatagramFrom = (
  from: OriginalDestination,
  bytes: Uint8Array,
  start: number,
  end: number,
) => void;

export interface UnconnectedSocket {
  /** Returns false if the datagram is dropped. */
  sendTo(to: OriginalDestination, bytes: Uint8Array, start: number, end: number): boolean;
  /** No event follows. */
  close(): void;
}

/** The address of a local app, and the client address that the app should see. */
export interface AppCall {
  readonly address: string;
  readonly port: number;
  /** The client's address. */
  readonly from: string;
  /**
   * The port of a client without an agent. The app replies to it directly, without an event, unless
   * the app is reachable only over loopback.
   */
  readonly fromPort: number | undefined;
  readonly formerPort?: FormerPort | undefined;
  /** Fails with EADDRINUSE instead of using another port. */
  readonly needsFormerPort?: boolean;
  /** As in PlainTarget. */
  readonly isPublished?: true | undefined;
  readonly isNeighbour?: true | undefined;
}

/** A datagram redirected to one of the agent's listeners. Valid only during the event. */
export interface CapturedDatagram {
  /** Identifies the pair of source and destination. */
  readonly flowKey: string;
  /** Computed on demand. */
  readonly from: OriginalDestination;
  /** The original destination. */
  readonly to: OriginalDestination;
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
  readonly ipFields: IpFields;
}

export type ReplyEnds = Pick<CapturedDatagram, "from" | "to">;

/** An authorized client at the address to which an app has sent a reply. */
export interface ReplyCandidate {
  /** Identifies the client's identity and host. */
  readonly peer: string;
  /** False if the client has asked for replies only at other ports. */
  readonly mayUsePort: boolean;
}

/** A datagram that an external client sent directly to one of the agent's ports. */
export interface DirectDatagram extends CapturedDatagram {
  /**
   * The result stays valid after the event. Its replies come from the address and port that the
   * client sent to.
   */
  replySender(): ReplySender;
}

/** Returns a datagram that stays valid after the callback that received it. */
export function copyOf({
  flowKey,
  from,
  to,
  bytes,
  start,
  end,
  ipFields,
}: CapturedDatagram): CapturedDatagram {
  return {
    flowKey,
    from,
    to,
    bytes: bytes.slice(start, end),
    start: 0,
    end: end - start,
    ipFields,
  };
}

/** Sends replies to the source of a datagram, from the datagram's original destination. */
export interface ReplySender {
  /** Returns false if the kernel does not accept the datagram now. It is then lost. */
  send(bytes: Uint8Array, start: number, end: number, ipFields?: IpFields): boolean;
}

/** The next keys of a datagram session, in a form that can be sent to the session's thread. */
export interface SessionRekey {
  /** The dialler's address and UDP port, its verified identity, and its target. */
  readonly peerAddress: string;
  readonly port: number;
  readonly identity: string;
  readonly serverName: string;
  /** Derived from the secrets on the new connection. Never log or store it. */
  readonly keyMaterial: Uint8Array;
  /** The end of the dialler's certificate chain in that handshake, in wall time. */
  readonly notAfterMs: number | undefined;
}

/** Names an accepted session across threads. */
export interface SessionName {
  readonly peerAddress: string;
  /** The session id with the verified peer and its target. */
  readonly key: string;
}

export const TAG_BYTES = 16;
/** AEAD (RFC 5116) with a nonce of 12 bytes and a tag of TAG_BYTES. */
export interface Aead {
  /** Encrypts bytes[start..end) in place and writes the tag to the following TAG_BYTES. */
  seal(nonce: Uint8Array, aad: Uint8Array, bytes: Uint8Array, start: number, end: number): void;
  /**
   * Decrypts bytes[start..end), which includes the tag, in place. Returns false if authentication
   * fails; the range then holds garbage.
   */
  open(nonce: Uint8Array, aad: Uint8Array, bytes: Uint8Array, start: number, end: number): boolean;
}

export interface DatagramCrypto {
  /** From a cryptographically secure generator. */
  randomBytes(length: number): Uint8Array;
  /** HKDF-SHA-256 without a salt (RFC 5869). Returns `length` bytes. */
  hkdf(input: Uint8Array, info: string, length: number): Uint8Array;
  /** AES-128-GCM under a key of 16 bytes. */
  aead(key: Uint8Array): Aead;
}

/** The MTU of the routes by which local senders reach the agent. Lengths are UDP payloads. */
export interface LoopbackMtu {
  /** True while a socket of this thread waits for a time slice, so older datagrams may be unread. */
  readonly hasUnread: boolean;
  /** True if the kernel now fragments longer datagrams to `address`, unless their sender forbids it. */
  isLimited(address: string, bytes: number): boolean;
  /**
   * Lowers the MTU for the destination of `ends`. Returns false for IPv6, if the link already
   * enforces it, or if the path to one of `endpoints` carries more, which other flows may rely on.
   */
  limit(ends: ReplyEnds, bytes: number, endpoints: readonly string[]): boolean;
}

export interface DatagramNetwork {
  /** As Network.scratch. */
  readonly scratch: Scratch;
  /** Returns the errno name on failure. */
  connect(
    address: string,
    port: number,
    events: DatagramEvents,
    from?: FormerPort,
  ): RemoteSocket | string;
  callApp(call: AppCall, events: DatagramEvents): AppSocket | string;
  /**
   * Opens a UDP socket between the same two addresses as a mesh stream. `from` is the local port;
   * undefined lets the kernel choose.
   */
  connectAlongside(
    stream: Stream,
    ports: { readonly from: number | undefined; readonly to: number },
    events: DatagramEvents,
  ): RemoteSocket | string;
  readonly crypto: DatagramCrypto;
  readonly loopbackMtu: LoopbackMtu;
  /** The path of datagrams that an unconnected socket sends to `address`. */
  pathTo(address: string): Path;
  replySender(from: OriginalDestination, to: OriginalDestination): ReplySender;
  /** Tells the local program at `client` that `port` is closed, by ICMP. It gets ECONNREFUSED. */
  refuse(port: OriginalDestination, client: OriginalDestination): void;
}

/** A thread's announcement that it continues a flow. */
export interface ContinuedFlow {
  /** An outbound flow's FlowAffinity.key, a plaintext flow's `flowKey`, or a session's two ends. */
  readonly key: string;
  /** Set for a flow in an accepted session. */
  readonly inbound?: { readonly peerAddress: string; readonly id: number };
  /** False if the thread has only restored the flow. */
  readonly hasDatagram: boolean;
}
