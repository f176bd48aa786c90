// Serializable state of a relayed TCP connection, so that another thread or process can continue it
// (docs/design/upgrade.md). Sockets move as descriptors. TLS connections cannot move, so a link (a mux stream
// between two agents) moves as an id and two offsets.
import { NO_BYTES } from "#agent/base/bytes.ts";
import type { MeshPeer, MeshTarget, OriginalDestination, Stream } from "#agent/base/net/net.ts";

/**
 * The kernel's counts of bytes read from and written to a socket. Only differences are meaningful.
 */
export interface SocketCounters {
  readonly read: number;
  readonly written: number;
}

export interface MovedSocket {
  readonly is: "socket";
  readonly fd: number;
  readonly peerAddress: string;
  readonly peerPort: number;
  /**
   * For a redirected socket: its original destination, and the workload whose listener accepted it.
   */
  readonly call?: { readonly to: OriginalDestination; readonly workload: string } | undefined;
  /** Only in a checkpoint of a running relay: the kernel's counts at that moment. */
  readonly counters?: SocketCounters | undefined;
}

export interface MovedLink {
  readonly is: "link";
  /** Hex, with 128 random bits. A secret of the two agents, which is never logged. */
  readonly id: string;
  readonly peer: MeshPeer;
  readonly peerAddress: string;
  readonly peerPort: number;
  /** Undefined on the accepting side, because the other side redials. */
  readonly target?: MeshTarget | undefined;
  /** Payload bytes since the link began. */
  readonly sent: number;
  readonly received: number;
  /** `sent` only if the peer has ended too. Such a link no longer needs a connection. */
  readonly ownEnd: "none" | "due" | "sent";
  readonly hasPeerEnded: boolean;
  /** False if the move is unplanned: the connection broke, or this agent was killed. */
  readonly isAnnounced: boolean;
  /** True once a checkpoint exists. The peer then waits for the next process if this one dies. */
  readonly isCheckpointed: boolean;
  /** The secret of the link's last session, if that was reset or replaced. The peer may still use it. */
  readonly lostSession?: string | undefined;
}

export interface MovedEnd {
  readonly end: MovedSocket | MovedLink;
  /** Bytes to write to this end before all others. */
  readonly unsent: Uint8Array;
  /** Bytes from this end that were not relayed yet. */
  readonly unread: Uint8Array;
  /** Links only: the last of the `sent` bytes, which the peer may lack. */
  readonly unacked?: Uint8Array | undefined;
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
  /** The client sent the last byte. */
  readonly isAwaitingResponse?: boolean;
  /**
   * JSON from which the data path restores policies, limits and metrics
   * (agent/proxy/handover/restore-relay.ts).
   */
  readonly facts: unknown;
  /**
   * Shared slots that count the relay while it is parked: its client's share, and `maxConnections`.
   * Omitted when it is passed to another process.
   */
  readonly slots?: readonly number[] | undefined;
}

/** The interface that a relay provides to its link. */
export interface LinkOwner {
  /** The relay could leave this thread now. */
  readonly canPark: boolean;
  /** Like `canPark`, but also true if the process keeps its relays. An agreed pause is then still binding. */
  readonly isMovable: boolean;
  /** The agent's connection limit may refuse the relay when it is restored. */
  readonly isNearLimit: boolean;
  /** Stops reading the other end until thaw(), so that this end cannot finish while the link has no connection. */
  freeze(): void;
  thaw(): void;
  /** The link has no connection: the relay leaves this thread. */
  park(): void;
}

/** A plain socket or a link. */
export interface Movable {
  readonly canMove: boolean;
  /** Links only. */
  setOwner?(owner: LinkOwner): void;
  /**
   * Returns true if moveOut() may be called now. Otherwise a link asks its peer to pause, and then
   * calls its owner's park().
   */
  prepareMove(): boolean;
  /**
   * No event follows, and the caller now owns the descriptor. Never call this inside a socket
   * event.
   */
  moveOut(): MovedEnd;
  /** Returns a checkpoint in case this process is killed, or `later` while bytes are in flight. */
  checkpoint(): MovedSocket | MovedLink | "later" | "never";
  /** Records that another process now holds a copy of the relay's sockets. */
  markCheckpointed(): void;
}

export type MovableStream = Stream & Movable;

/** A socket moves by itself, and a mux stream by its `resumption`. */
export function movableOf(stream: Stream | undefined): Movable | undefined {
  if (stream === undefined) return undefined;
  if ("resumption" in stream) return stream.resumption as Movable;
  return "moveOut" in stream ? (stream as MovableStream) : undefined;
}

export const socketsOf = ({ down, up }: MovedRelay): readonly MovedSocket[] =>
  [down.end, up.end].filter((end) => end.is === "socket");

export const bytesIn = ({ down, up }: MovedRelay): number => bytesAt(down) + bytesAt(up);

const bytesAt = ({ unsent, unread, unacked = NO_BYTES }: MovedEnd): number =>
  unsent.length + unread.length + unacked.length;

/** Drops the buffers of a lost relay, of which only the access record is still needed. */
export function withoutBytes(relay: MovedRelay): MovedRelay {
  const none = { unsent: NO_BYTES, unread: NO_BYTES, unacked: NO_BYTES };
  return { ...relay, down: { ...relay.down, ...none }, up: { ...relay.up, ...none } };
}

/** Returns a copy of the relay with `map` applied to each socket. */
export function mapSockets(
  relay: MovedRelay,
  map: (socket: MovedSocket) => MovedSocket,
): MovedRelay {
  const mapped = (side: MovedSide): MovedSide =>
    side.end.is === "socket" ? { ...side, end: map(side.end) } : side;
  return { ...relay, down: mapped(relay.down), up: mapped(relay.up) };
}

/**
 * Lookup key of a link. Resuming requires its id, the identity that opened it and the same server
 * name.
 */
export const claimKey = (id: string, { identity, serverName }: MeshPeer): string =>
  `${id} ${identity} ${serverName}`;

/** A thread's search for the link `id`. Without an id, it only looks for the thread with `lostSession`. */
export interface LinkClaim extends Pick<MovedLink, "peer" | "lostSession"> {
  readonly id: string | undefined;
}

/**
 * The result of a search that yields no relay. `other_thread`: a new session can reach the link, in
 * this process or the next. `unreachable`: an exiting thread or an old process may have it.
 */
export type LinkHolder = "none" | "other_thread" | "unreachable";

/** Undefined if the relay is not waiting for another agent to redial. */
export function claimKeyOf({ down: { end } }: MovedRelay): string | undefined {
  if (end.is !== "link" || end.target !== undefined || end.ownEnd === "sent") return undefined;
  return claimKey(end.id, end.peer);
}

/**
 * Returns the checkpoint of a parked relay, or undefined if it is ending. Its buffered bytes count as
 * not yet read, so catchUp() finds them lost unless a later owner has written them.
 */
export function checkpointOf(
  relay: MovedRelay,
  countersOf: (socket: MovedSocket) => SocketCounters | undefined,
): MovedRelay | undefined {
  const rewound = ({ end, unsent, unread, sentBytes }: MovedSide, other: MovedSide) => {
    const bytes = unread.length + other.unsent.length;
    const side = { unsent: NO_BYTES, unread: NO_BYTES, sentBytes: sentBytes - unsent.length };
    if (end.is === "socket") {
      const now = countersOf(end);
      return now && { ...side, end: { ...end, counters: { ...now, read: now.read - bytes } } };
    }
    if (end.ownEnd === "sent") return undefined;
    // The peer repeats its end. It must not reach the app before the offsets are compared.
    const unplanned = { hasPeerEnded: false, isAnnounced: false, lostSession: undefined };
    return { ...side, end: { ...end, ...unplanned, received: end.received - bytes } };
  };
  const [down, up] = [rewound(relay.down, relay.up), rewound(relay.up, relay.down)];
  return down && up && { ...relay, down, up };
}

/**
 * Updates the checkpoint of a killed agent from the kernel's counters. `countersOf` returns
 * undefined for a socket that has ended. Between two sockets, every byte read must have been
 * written. For a link, the peer compares the offsets.
 */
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
    isAwaitingResponse: false, // the checkpoint is older than the last bytes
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
