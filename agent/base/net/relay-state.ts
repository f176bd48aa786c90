// A relayed TCP connection as plain data, so that another thread or process can continue it (docs/decisions/0073-resumed-connections.md).
// Sockets move as descriptors. TLS connections cannot move: a link between two agents moves as an id and two offsets.
import type { MeshPeer, MeshTarget, OriginalDestination, Stream } from "./net.ts";

/** Bytes that the agent has read from a socket and written to it, by the kernel's count. Only differences have a meaning. */
export interface SocketCounters {
  readonly read: number;
  readonly written: number;
}

export interface MovedSocket {
  readonly is: "socket";
  readonly fd: number;
  readonly peerAddress: string;
  readonly peerPort: number;
  /** Of a redirected socket: its destination, and the workload whose listener accepted it. */
  readonly call?: { readonly to: OriginalDestination; readonly workload: string } | undefined;
  /** Only in a record that was written while the relay went on: the kernel's counts at that moment. */
  readonly counters?: SocketCounters | undefined;
}

export interface MovedLink {
  readonly is: "link";
  /** 128 random bits in hex. A secret of the two agents, which is never logged. */
  readonly id: string;
  readonly peer: MeshPeer;
  readonly peerAddress: string;
  readonly peerPort: number;
  /** Undefined at the end that accepted: the other end dials again. */
  readonly target?: MeshTarget | undefined;
  /** Payload bytes since the link began. */
  readonly sent: number;
  readonly received: number;
  /** `sent` only when the peer has ended too: such a link needs no connection any more. */
  readonly ownEnd: "none" | "due" | "sent";
  readonly hasPeerEnded: boolean;
  /** False: its connection broke, or this agent was killed. */
  readonly isAnnounced: boolean;
}

export interface MovedEnd {
  readonly end: MovedSocket | MovedLink;
  /** Bytes to write to this end before all others. */
  readonly unsent: Uint8Array;
  /** Bytes from this end that were not relayed yet. */
  readonly unread: Uint8Array;
}

export interface MovedSide extends MovedEnd {
  /** For the access record: bytes relayed towards this end. */
  readonly sentBytes: number;
}

export interface MovedRelay {
  readonly down: MovedSide;
  readonly up: MovedSide;
  readonly ageMs: number;
  readonly idleMs: number;
  /** JSON from which the data path finds policies, limits and metrics again (agent/proxy/handover/restore-relay.ts). */
  readonly facts: unknown;
  /** Shared slots that count it while it is parked: its caller's share, and `maxConnections`. A parcel omits them. */
  readonly slots?: readonly number[] | undefined;
}

/** What a link needs from its relay. */
export interface LinkOwner {
  /** The relay could leave this thread now. */
  readonly canPark: boolean;
  /** Stops reading the other end until thaw(), so that this end cannot finish while the link has no connection. */
  freeze(): void;
  thaw(): void;
  /** The link has no connection: the relay leaves this thread. */
  park(): void;
}

/** A plain socket or a link. */
export interface MovableStream extends Stream {
  readonly canMove: boolean;
  /** Links only. */
  owner?: LinkOwner | undefined;
  /** True: moveOut() may follow now. Otherwise a link asks its peer to pause, and calls its owner's park() when the peer has. */
  prepareMove(): boolean;
  /** No event follows, and a descriptor belongs to the caller. Never call it inside an event of a socket. */
  moveOut(): MovedEnd;
  /** A record for the case that this process is killed. `later`: bytes are under way. */
  checkpoint(): MovedSocket | MovedLink | "later" | "never";
  /** Another process holds a copy of the relay's sockets from now on. */
  markCheckpointed(): void;
}

export const movableOf = (stream: Stream | undefined): MovableStream | undefined =>
  stream !== undefined && "moveOut" in stream ? (stream as MovableStream) : undefined;

export const NO_BYTES = new Uint8Array(0);

/** How long a link waits for its peer: after a pause that both ends agreed on, and after its connection broke. */
export const waitMsOf = (isAnnounced: boolean): number => (isAnnounced ? 20_000 : 10_000);

/** Thousands of handshakes take time on a busy host. While other links of the same peer are resumed, the wait is repeated so often. */
export const WAITS_MAX = 6;

export const socketsOf = ({ down, up }: MovedRelay): readonly MovedSocket[] =>
  [down.end, up.end].filter((end) => end.is === "socket");

export const bytesIn = ({ down, up }: MovedRelay): number =>
  down.unsent.length + down.unread.length + up.unsent.length + up.unread.length;

/** For a relay that is lost: only its access record is still needed. */
export function withoutBytes(relay: MovedRelay): MovedRelay {
  const none = { unsent: NO_BYTES, unread: NO_BYTES };
  return { ...relay, down: { ...relay.down, ...none }, up: { ...relay.up, ...none } };
}

/** The same relay with other sockets, or with more facts about them. */
export function mapSockets(
  relay: MovedRelay,
  map: (socket: MovedSocket) => MovedSocket,
): MovedRelay {
  const mapped = (side: MovedSide): MovedSide =>
    side.end.is === "socket" ? { ...side, end: map(side.end) } : side;
  return { ...relay, down: mapped(relay.down), up: mapped(relay.up) };
}

/** A link is found only with its id, by the identity that opened it, under the same server name. */
export const claimKey = (id: string, { identity, serverName }: MeshPeer): string =>
  `${id} ${identity} ${serverName}`;

/** Undefined: the relay does not wait for another agent to dial. */
export function claimKeyOf({ down: { end } }: MovedRelay): string | undefined {
  if (end.is !== "link" || end.target !== undefined || end.ownEnd === "sent") return undefined;
  return claimKey(end.id, end.peer);
}

/** Brings the record of a killed agent up to date. `countersOf` returns undefined for a socket that has ended. Between two sockets every byte
 *  that was read must have been written. For a link the peer compares the offsets. */
export function catchUp(
  relay: MovedRelay,
  countersOf: (socket: MovedSocket) => SocketCounters | undefined,
): MovedRelay | "ended" | "bytes_lost" {
  const growth: (SocketCounters | undefined)[] = [];
  for (const { end } of [relay.down, relay.up]) {
    if (end.is === "link") growth.push(undefined);
    else {
      const [before, now] = [end.counters, countersOf(end)];
      if (before === undefined || now === undefined) return "ended";
      growth.push({ read: now.read - before.read, written: now.written - before.written });
    }
  }
  const [down, up] = growth;
  const toUp = down?.read ?? up?.written ?? 0;
  const toDown = down?.written ?? up?.read ?? 0;
  if (up !== undefined && (up.written !== toUp || up.read !== toDown)) return "bytes_lost";
  return {
    ...relay,
    idleMs: 0,
    down: advanced(relay.down, toDown, toUp),
    up: advanced(relay.up, toUp, toDown),
  };
}

const advanced = ({ end, ...side }: MovedSide, sent: number, received: number): MovedSide => ({
  ...side,
  sentBytes: side.sentBytes + sent,
  end:
    end.is === "socket"
      ? { ...end, counters: undefined }
      : { ...end, sent: end.sent + sent, received: end.received + received },
});
