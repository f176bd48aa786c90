// Divides the agent's connection limit fairly among callers, and chooses the connection to drop at
// the limit. Below the limit no caller is restricted. At the limit every caller has an equal share,
// which is subdivided:
//
//   all -> a workload of this host
//       -> programs of no workload -> a user
//       -> another host -> an authenticated identity
//       -> external clients -> an address (for IPv6, a /64)
//
// A connection is silent until its first request head is complete or, for a relay, until either
// side has sent a byte. Only silent connections are dropped, the oldest of the largest caller
// first. Counts cover all threads, but each thread drops only its own connections (ADR 44).
import type { Slots } from "#agent/base/slots.ts";

/** A connection that may be dropped while it is silent. */
export interface SilentConnection {
  /** True if input has arrived, and waits for a time slice. The connection is then spared. */
  readonly hasUnread?: boolean;
  /** Resets the connection and calls CallerShares.leave(). */
  cut(): void;
}

export type CallerKey = string | number;

/** One caller, or a group of them. */
export interface Share {
  readonly key: CallerKey;
  /** Undefined for the root, which stands for all callers. */
  readonly parent: Share | undefined;
}

export interface CallerSharesConfig {
  /** Connection limit for all callers and threads together. */
  readonly connectionsMax: number;
  /** The slot that counts all connections. */
  readonly connectionsSlot: number;
  /**
   * Slots that count each caller's connections, in buckets of SLOTS_PER_CALLER chosen by a keyed
   * hash. Two callers in one bucket have one share. With the default of 16,384 buckets, that chance
   * is 1 in 16,384 for any pair.
   */
  readonly callerSlots: { readonly first: number; readonly count: number };
}

export interface CallerSharesDeps {
  readonly slots: Slots;
  /** A keyed hash, so that a caller cannot choose its bucket. It is the same on all threads. */
  hash(text: string): number;
  wallMs(): number;
  /**
   * Requests that other threads drop connections. Called when the limit is exceeded and this thread
   * has none to drop.
   */
  requestShed(): void;
  /** `isFirst`: no thread has reported this caller in the current minute. */
  onDropped(caller: Share, connections: number, isFirst: boolean): void;
  onRefused(caller: Share, connections: number, isFirst: boolean): void;
}

/**
 * One slot counts the caller's connections; the other holds the minute in which it was last logged.
 */
export const SLOTS_PER_CALLER = 2;
/**
 * A caller within its share is admitted even if no connection is silent, up to an eighth beyond the
 * limit.
 */
const RESERVE = 1 / 8;
/** Maximum number of callers compared to find the largest, and of its connections to choose from. */
const COMPARED_MAX = 64;
/** Maximum number of cached callers without connections, per group. */
const IDLE_CALLERS_MAX = 256;
const MINUTE_MS = 60_000;
/**
 * Minimum interval between shed requests to other threads. Each request makes them drop the whole
 * excess.
 */
const SHED_INTERVAL_MS = 10;

class Node implements Share {
  readonly key: CallerKey;
  readonly parent: Node | undefined;
  readonly slot: number;
  readonly nodes = new Map<CallerKey, Node>();
  /** Connections on this thread. */
  here = 0;
  /** Number of child nodes with connections on this thread. */
  busyNodes = 0;
  /** Silent connections on this thread, including those of child nodes. */
  silentHere = 0;
  /** Child nodes with silent connections on this thread. May contain stale entries. */
  readonly droppable = new Set<Node>();
  isInDroppable = false;
  /** The largest of those children at the last search. */
  largest: Node | undefined;
  /** Oldest first. */
  readonly silent = new Set<SilentConnection>();

  constructor(key: CallerKey, parent: Node | undefined, slot: number) {
    this.key = key;
    this.parent = parent;
    this.slot = slot;
  }
}

export class CallerShares {
  readonly #config: CallerSharesConfig;
  readonly #deps: CallerSharesDeps;
  readonly #root: Node;
  #shedRequestedMs = 0;

  constructor(config: CallerSharesConfig, deps: CallerSharesDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#root = new Node("", undefined, config.connectionsSlot);
  }

  /** Returns the share of a caller. If the share is subdivided, `member` selects the part. */
  of(caller: CallerKey, member?: CallerKey): Share {
    const group = this.#root.nodes.get(caller) ?? this.#add(this.#root, caller);
    if (member === undefined) return group;
    return group.nodes.get(member) ?? this.#add(group, member);
  }

  #add(parent: Node, key: CallerKey): Node {
    const { first, count } = this.#config.callerSlots;
    const buckets = Math.floor(count / SLOTS_PER_CALLER);
    const path = parent === this.#root ? `${key}` : `${parent.key} ${key}`;
    const bucket = (this.#deps.hash(path) >>> 0) % buckets;
    const node = new Node(key, parent, first + bucket * SLOTS_PER_CALLER);
    parent.nodes.set(key, node);
    return node;
  }

  /** The slots that count a connection of this caller. */
  slotsOf(caller: Share | undefined): number[] {
    return caller === undefined ? [] : [(caller as Node).slot, ...this.slotsOf(caller.parent)];
  }

  /** True if at least half of the connection limit is in use. */
  get isScarce(): boolean {
    return this.#connectionsOf(this.#root) * 2 >= this.#config.connectionsMax;
  }

  /**
   * Counts a new connection of this caller. Returns false, without counting it, if there is no
   * capacity.
   */
  enter(caller: Share): boolean {
    const node = caller as Node;
    const total = this.#count(node);
    if (total <= this.#config.connectionsMax || this.#freeCapacity(node, total)) return true;
    const { isFirst, connections } = this.#claimReport(node);
    this.leave(caller);
    this.#deps.onRefused(caller, connections, isFirst);
    return false;
  }

  /** Counts one connection and returns the total of all callers. */
  #count(caller: Node): number {
    const { slots } = this.#deps;
    let total = 0;
    for (let node: Node | undefined = caller; node !== undefined; node = node.parent) {
      if (node.here++ === 0 && node.parent !== undefined) node.parent.busyNodes++;
      total = slots.hold(node.slot, 1);
    }
    return total;
  }

  leave(caller: Share): void {
    const { slots } = this.#deps;
    for (let node = caller as Node | undefined; node !== undefined; node = node.parent) {
      slots.hold(node.slot, -1);
      if (--node.here > 0 || node.parent === undefined) continue;
      node.parent.busyNodes--;
      if (node.parent.nodes.size <= IDLE_CALLERS_MAX) continue;
      node.parent.nodes.delete(node.key);
      removeFromDroppable(node, node.parent);
    }
  }

  /**
   * Moves a connection that is no longer silent to another caller's share. Returns false, and
   * changes nothing, if that share has no capacity.
   */
  move(from: Share, to: Share): boolean {
    this.leave(from);
    if (this.enter(to)) return true;
    this.#count(from as Node);
    return false;
  }

  /** Marks the connection as silent, so that it may be dropped. */
  markSilent(caller: Share, connection: SilentConnection): void {
    const leaf = caller as Node;
    leaf.silent.add(connection);
    for (let node: Node | undefined = leaf; node !== undefined; node = node.parent) {
      node.silentHere++;
      if (node.isInDroppable) continue;
      node.isInDroppable = true;
      node.parent?.droppable.add(node);
    }
  }

  /** Protects the connection from being dropped, because it has sent data or has closed. */
  unmarkSilent(caller: Share, connection: SilentConnection): void {
    const leaf = caller as Node;
    if (!leaf.silent.delete(connection)) return;
    for (let node: Node | undefined = leaf; node !== undefined; node = node.parent)
      node.silentHere--;
  }

  // ---- at the limit

  /** Tries to free capacity for a connection that is already counted. */
  #freeCapacity(newcomer: Node, total: number): boolean {
    const greediest = this.#greediest(0);
    const isGroupWithin = this.#isWithin(groupOf(newcomer));
    if (!isGroupWithin && !this.#isWithin(newcomer)) {
      const loser = greediest !== undefined && this.#isLarger(greediest, newcomer);
      return this.#drop(loser ? greediest : newcomer);
    }
    if (this.#drop(greediest)) return true;
    const { connectionsMax } = this.#config;
    const reserve = Math.ceil(connectionsMax * RESERVE);
    // The second half of the reserve is for callers whose group is within its share, so that a
    // large group cannot exhaust it.
    if (total <= connectionsMax + (isGroupWithin ? reserve : Math.floor(reserve / 2))) {
      this.#requestShed();
      return true;
    }
    return isGroupWithin && this.#drop(this.#largestLeaf(this.#root, () => true));
  }

  #requestShed(): void {
    const nowMs = this.#deps.wallMs();
    if (Math.abs(nowMs - this.#shedRequestedMs) < SHED_INTERVAL_MS) return;
    this.#shedRequestedMs = nowMs;
    this.#deps.requestShed();
  }

  /**
   * Drops silent connections of callers above their share, after another thread admitted a
   * connection beyond the limit.
   */
  shed(): void {
    const { connectionsMax, connectionsSlot } = this.#config;
    while (this.#deps.slots.read(connectionsSlot) > connectionsMax)
      if (!this.#drop(this.#greediest(1))) return;
  }

  /**
   * Among callers with silent connections on this thread, finds the largest over-share member of
   * the largest over-share group. A caller within its share keeps its silent connections, because
   * they may be brand new. `others` is the number of groups unknown to this thread.
   */
  #greediest(others: number): Node | undefined {
    return this.#largestLeaf(this.#root, (node) => !this.#isWithin(node, others));
  }

  #largestLeaf(parent: Node, mayLose: (node: Node) => boolean): Node | undefined {
    let largest: Node | undefined;
    let leaf: Node | undefined;
    for (const node of this.#droppableIn(parent)) {
      const isLarger =
        largest === undefined || this.#connectionsOf(node) > this.#connectionsOf(largest);
      if (!isLarger || !mayLose(node)) continue;
      const found = node.silent.size > 0 ? node : this.#largestLeaf(node, mayLose);
      if (found === undefined) continue;
      largest = node;
      leaf = found;
    }
    parent.largest = largest;
    return leaf;
  }

  /** Yields the previous largest child and a bounded sample of the others. */
  *#droppableIn(parent: Node): Iterable<Node> {
    const { largest } = parent;
    if (largest !== undefined && largest.silentHere > 0) yield largest;
    let compared = 0;
    for (const node of parent.droppable) {
      if (node.silentHere === 0) removeFromDroppable(node, parent);
      else if (compared++ === COMPARED_MAX) return;
      else yield node;
    }
  }

  /** Compares the two groups, or the two callers if they are in the same group. */
  #isLarger(one: Node, other: Node): boolean {
    const groups = [groupOf(one), groupOf(other)] as const;
    const [a, b] = groups[0] === groups[1] ? [one, other] : groups;
    return this.#connectionsOf(a) >= this.#connectionsOf(b);
  }

  #connectionsOf(node: Node): number {
    return this.#deps.slots.read(node.slot);
  }

  #isWithin(node: Node, others = 0): boolean {
    return this.#connectionsOf(node) <= this.#fairShareOf(node, others);
  }

  /**
   * Computes a node's fair share from the callers on this thread. That is sufficient because
   * connections are spread over threads at random.
   */
  #fairShareOf({ parent }: Node, others: number): number {
    if (parent === undefined) return this.#config.connectionsMax;
    const count = Math.max(1, parent.busyNodes) + (parent === this.#root ? others : 0);
    return this.#fairShareOf(parent, others) / count;
  }

  /** Drops the oldest silent connection of `from`. Returns false if it has none. */
  #drop(from: Node | undefined): boolean {
    const oldest = from && oldestSilent(from);
    if (from === undefined || oldest === undefined) return false;
    const { isFirst, connections } = this.#claimReport(from);
    this.unmarkSilent(from, oldest); // so that it is not chosen again, regardless of cut()
    this.#deps.onDropped(from, connections, isFirst);
    oldest.cut();
    return true;
  }

  /** Returns whether to log this caller now, and the connection count of its group. */
  #claimReport(caller: Node): { readonly isFirst: boolean; readonly connections: number } {
    const { slots, wallMs } = this.#deps;
    const group = groupOf(caller);
    const minute = Math.floor(wallMs() / MINUTE_MS) | 0;
    const last = slots.read(caller.slot + 1);
    const isFirst = last !== minute && slots.exchange(caller.slot + 1, last, minute) === last;
    return { isFirst, connections: this.#connectionsOf(group) };
  }
}

function oldestSilent({ silent }: Node): SilentConnection | undefined {
  let left = COMPARED_MAX;
  for (const connection of silent) {
    if (connection.hasUnread !== true) return connection;
    if (--left === 0) break;
  }
  return undefined;
}

function removeFromDroppable(node: Node, parent: Node): void {
  parent.droppable.delete(node);
  node.isInDroppable = false;
}

/** Returns the top-level share that the node belongs to, which may be the node itself. */
const groupOf = (node: Node): Node =>
  node.parent?.parent === undefined ? node : groupOf(node.parent);
