// The seam between the data path and the kernel: streams without buffers, events without allocation. agent/os implements
// it on epoll and on the runtime's TLS; test/support/network/memory-network.ts in memory, on virtual time.
import type { TlsFacts } from "./tls-settings.ts";

/** Bytes that an event shows are valid only while the handler runs. They lie in the thread's arena. Plain and TLS alike, the
 *  handler may overwrite [start, end + EDIT_ROOM): heads are edited in place and sent from where they were received. */
export const EDIT_HEADROOM = 8192;

/** A failed stream of HTTP/2 whose request its server did not begin with, by its own word or because none of it left (RFC 9113 8.7): it may
 *  be asked again, whatever it is. */
export const UNPROCESSED = "unprocessed";

export type CloseReason =
  /** Both directions ended in order. */
  | { readonly is: "ended" }
  /** RST, ETIMEDOUT, EPIPE and the like; `code` is the errno's name, or UNPROCESSED. */
  | { readonly is: "failed"; readonly code: string }
  /** A dialled stream never opened: `code` is an errno name, or for a mesh stream one of the MeshRefusal words. */
  | { readonly is: "connect_failed"; readonly code: string };

/** One connected byte stream. After `close()` or `reset()` no event follows; calls on a closed stream do nothing. */
export interface Stream {
  /** Receives this stream's events; may be replaced at any time (a pooled connection changes hands). */
  handler: StreamHandler;
  /** Takes bytes[start..end) or a prefix and returns how many; 0 when blocked or not open yet (onWritable follows), or dead
   *  (onClose follows). Never keeps a reference. Cheapest from the arena (an event's bytes, or Network.scratch). */
  write(bytes: Uint8Array, start: number, end: number): number;
  /** Stops onData and onEnd until resume(). Events stop at once, also for bytes already read. */
  pause(): void;
  /** onData never runs inside this call. */
  resume(): void;
  /** Ends our direction (FIN or close_notify) after what write() took. The other direction stays open. */
  endWrite(): void;
  close(): void;
  /** Closes with RST where the transport has one. */
  reset(): void;
  /** Whether reset() would now discard bytes that write() took, not counting the last `exceptBytes`. In doubt it says yes, until the peer
   *  has acknowledged everything. Costs a system call. Absent where a reset travels behind the data. */
  hasUndelivered?(exceptBytes: number): boolean;
  /** From now on the peer gets a reset if this process dies, instead of a FIN that looks like a complete stream. Plain TCP alone has it. */
  resetIfAbandoned?(): void;
  /** Lets go of its descriptor, if `mayGo` says so: no event follows here. False: something is under way. Plain TCP alone has it. */
  release?(mayRelease: (fd: number) => boolean): boolean;
  /** On a stream of a carrier: tells the agent that dialled that a link follows the next 101. False: that agent knows no links. */
  announceLink?(): boolean;
  /** At the end that dialled, after announceLink(): where the link is resumed. */
  readonly linkTarget?: MeshTarget | undefined;
  readonly isOpen: boolean;
  /** The connection under it takes no new streams and waits for its last: whoever holds this one idle should close it. */
  readonly isRetiring?: boolean;
  /** The answer is complete, but the end of the stream has not come: later writes wait for it. */
  readonly isSettling?: boolean;
  /** It ended because the connection under it did, with all its streams: nobody meant this one. */
  readonly isSessionGone?: boolean;
  /** Bytes, or an end, may have arrived that no event has shown yet. Not known of every transport. */
  readonly hasUnread?: boolean;
  /** The request at hand asks for a tunnel (RFC 8441): the Sec-WebSocket-Accept that must come with a 101, and a 2xx that is none would
   *  be taken for one. */
  readonly awaitsAccept?: string | undefined;
  /** What its peer speaks, as logs call it, when that is not the HTTP/1.1 which is read and written here. */
  readonly wireProtocol?: "HTTP/2";
  /** Text of the remote address, without port; made when asked. IPv4-mapped addresses are shown as IPv4. */
  readonly peerAddress: string;
  readonly peerPort: number;
  /** `ADDRESS:PORT` of our end of the socket under an open stream. Reading it costs a system call. */
  readonly localEnd?: string | undefined;
  /** Mesh streams only. */
  readonly mesh: MeshPeer | undefined;
  /** Of a client whose TLS a gateway ends. Made when asked. */
  readonly tls?: TlsFacts | undefined;
}

export interface StreamHandler {
  /** A dialled stream connected; a mesh stream has by now verified its peer's identity. `stream` is the one to use from here on: it
   *  may be another than dial() returned. */
  onOpen(stream: Stream): void;
  onData(stream: Stream, bytes: Uint8Array, start: number, end: number): void;
  /** write() may take more. May come without need. */
  onWritable(stream: Stream): void;
  /** The peer ended its direction; ours is still open. */
  onEnd(stream: Stream): void;
  /** Last event. The stream is already closed. */
  onClose(stream: Stream, reason: CloseReason): void;
}

export interface MeshPeer {
  /** The SPIFFE ID the peer proved, in TLS, on this connection. */
  readonly identity: string;
  /** What it asked for: see agent/api/session/mesh-wire.ts. */
  readonly serverName: string;
  readonly alpn: string;
  /** Who it was shown to be speaking with: of the accepting side alone. */
  readonly as?: string | undefined;
  /** The address of ours that it dialled: of the accepting side alone. */
  readonly at?: string | undefined;
}

/** Why a mesh connection was refused; also the label of ironmesh_mesh_refused_total. */
export type MeshRefusal =
  | "untrusted_issuer"
  | "expired"
  | "wrong_identity"
  | "no_certificate"
  | "not_spiffe"
  | "no_server_name"
  | "ambiguous_identity"
  | "unknown_server_name"
  | "no_alpn"
  /** It waited too long for its turn. */
  | "overloaded"
  | "tls_error";

/** Of the HTTP/2 connections to an endpoint. */
export interface Http2Options {
  /** Requests under way on one. */
  readonly streamsMax?: number;
  readonly pingEveryMs?: number;
  /** The answer to a ping may take so long. */
  readonly pongWithinMs?: number;
}

/** TLS to a server that is no agent. Files are PEM, of this host. */
export interface TlsOrigination {
  /** Sent by name, unless it is an address. */
  readonly serverName: string;
  /** The certificate must be for one of these: host names, addresses or URIs. Absent: for `serverName`. */
  readonly names?: readonly string[] | undefined;
  /** Absent: the authorities that the host trusts. */
  readonly caFile?: string | undefined;
  /** Name of a credential with these authorities, instead of a file; or names of several. */
  readonly caCredential?: string | readonly string[] | undefined;
  readonly crlFile?: string | undefined;
  /** Name of a credential with the certificate and its key, instead of files. */
  readonly credential?: string | undefined;
  readonly certificateFile?: string | undefined;
  readonly keyFile?: string | undefined;
  /** Whoever answers is believed. */
  readonly skipsVerification?: true | undefined;
  /** What is offered by ALPN; absent: nothing. */
  readonly alpn?: string | undefined;
}

/** What is absent is the host's setting (tcp(7)). */
export interface KeepaliveTimes {
  readonly idleSeconds?: number;
  readonly intervalSeconds?: number;
  readonly probes?: number;
}

export interface PlainTarget {
  readonly is: "plain";
  readonly address: string;
  readonly port: number;
  /** The address that a local app sees as its caller's; it may be another host's. */
  readonly from?: string;
  /** The address that the program bound for whom this is dialled. */
  readonly source?: string | undefined;
  /** The port of `from`, where it can be had: some apps trust those below 1024, and the host has none to spare for each caller. */
  readonly fromPort?: number;
  /** The port may lead to a container. */
  readonly isPublished?: true | undefined;
  /** The caller may be a container on the same bridge. */
  readonly isNeighbour?: true | undefined;
  /** What is written and read is HTTP/1.1; who is dialled speaks this (agent/protocol/http2/pools/app-connections.ts). */
  readonly wireProtocol?: "http2" | undefined;
  readonly http2?: Http2Options | undefined;
  /** Addresses to try next if no program listens there. */
  readonly fallbackAddresses?: readonly string[] | undefined;
  /** What is written and read goes through it. Absent: in the clear. */
  readonly tls?: TlsOrigination | undefined;
  /** What a connection with `tls` or `speaks` begins with, before both. */
  readonly preamble?: Uint8Array | undefined;
  /** Probes of TCP's own while the connection is idle. Absent: none. */
  readonly keepalive?: KeepaliveTimes | undefined;
  /** Only asks whether a program listens. The app does not notice a stream that is reset in onOpen(). */
  readonly isProbe?: true;
}

/** A gateway between networks. */
export interface GatewayAddress {
  readonly address: string;
  readonly port: number;
}

export interface MeshTarget {
  readonly is: "mesh";
  readonly address: string;
  readonly port: number;
  /** As PlainTarget.source. */
  readonly source?: string | undefined;
  /** SPIFFE ID whose certificate we present; must be one this agent holds. */
  readonly as: string;
  /** Empty: none is sent. */
  readonly serverName: string;
  readonly alpn: string;
  /** Offered as well, for a peer that is not upgraded yet; MeshPeer.alpn says which it took. */
  readonly olderAlpns?: readonly string[] | undefined;
  /** The peer must prove one of these before a byte of a request leaves. */
  readonly peers: readonly string[];
  /** `ADDRESS:PORT` that the peer is asked for by HTTP/2's CONNECT (HBONE); what flows is what that address gets. */
  readonly tunnelTo?: string | undefined;
  /** In another network: dialled by one of these gateways, never at its own address. */
  readonly crossNetwork?: CrossNetworkHost | undefined;
}
export interface CrossNetworkHost {
  readonly host: string;
  readonly gateways: readonly GatewayAddress[];
  /** Its callers give a dial up after this. */
  readonly connectTimeoutMs: number;
}

export type DialTarget = PlainTarget | MeshTarget;

/** Where to go on after a dial that failed with `code`; undefined: nowhere. */
export function fallbackTargetOf(target: DialTarget, code: string): PlainTarget | undefined {
  if (target.is !== "plain" || code !== "ECONNREFUSED") return undefined;
  const [address, ...fallbackAddresses] = target.fallbackAddresses ?? [];
  return address === undefined ? undefined : { ...target, address, fallbackAddresses };
}

/** Where an accepted connection was going before the kernel redirected it. */
export interface OriginalDestination {
  /** The accepted socket itself has this address and port: one that goes there from the caller's own must have another port. */
  readonly isOwn?: true;
  readonly address: string;
  readonly port: number;
}

export interface Scratch {
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
}

export interface Network {
  /** A region of the arena in which the data path builds what it sends; contents do not survive an event. At least 64 KiB. */
  readonly scratch: Scratch;
  /** onOpen or onClose(connect_failed) follows, never inside this call. Has no deadline of its own: the caller has. */
  dial(target: DialTarget, handler: StreamHandler): Stream;
}

/** Whatever happens is ignored: for a stream that nobody has taken yet. */
export const IGNORE: StreamHandler = {
  onOpen() {},
  onData() {},
  onWritable() {},
  onEnd() {},
  onClose() {},
};
