// Which caller holds how many of the agent's connections, and which one loses a connection when the limit is reached. Below the limit
// nobody is limited. At the limit every caller has an equal part, and parts divide again inside a caller:
//
//   all -> a workload of this host
//       -> programs of no workload -> a user
//       -> another host -> an identity that it proved
//       -> outsiders    -> an address (of IPv6 a /64)
//
// A connection is silent until its first request head is whole or, where bytes are relayed, until either side has sent one. Only silent
// connections are dropped, the oldest of the largest caller first. Counts hold for all threads; each thread chooses among its own connections.
// docs/decisions/0044-shares-of-callers.md
import type { Slots } from "../../base/slots.ts";

/** A connection that may have to give way while it is silent. */
export interface SilentConnection {
  /** Resets it and calls CallerShares.leave(). */
  cut(): void;
}

export type CallerKey = string | number;

/** One caller, or a group of them. */
export interface Share {
  readonly key: CallerKey;
  /** Undefined: all callers. */
  readonly parent: Share | undefined;
}

export interface CallerSharesConfig {
  /** Connections of all callers and threads. */
  readonly connectionsMax: number;
  /** Counts them. */
  readonly connectionsSlot: number;
  /** Slots that count the connections of each caller, chosen by a keyed hash: SLOTS_PER_CALLER for each. Two callers on one place
   *  share a part; with the default of 16,384 places that is one chance in 16,384 for any two. */
  readonly callerSlots: { readonly first: number; readonly count: number };
}

export interface CallerSharesDeps {
  readonly slots: Slots;
  /** Keyed, so that no caller can choose whose place it shares; the same on all threads. */
  hash(text: string): number;
  wallMs(): number;
  /** The limit is exceeded and this thread has nothing to drop: others may. */
  requestShed(): void;
  /** `isFirst`: this minute no thread has told of this caller. */
  onDropped(caller: Share, connections: number, isFirst: boolean): void;
  onRefused(caller: Share, connections: number, isFirst: boolean): void;
}

/** Its connections, and the minute in which the log last named it. */
export const SLOTS_PER_CALLER = 2;
/** A caller within its part gets in even when nothing is silent: up to an eighth beyond the limit. */
const RESERVE = 1 / 8;
/** Callers that are compared to find the largest. */
const COMPARED_MAX = 64;
/** Callers without a connection that are remembered, for each group. */
const IDLE_CALLERS_MAX = 256;
const MINUTE_MS = 60_000;
/** Other threads are asked to drop silent connections this often at most; they drop as many as are too many. */
const SHED_INTERVAL_MS = 10;

class Node implements Share {
  readonly key: CallerKey;
  readonly parent: Node | undefined;
  readonly slot: number;
  readonly nodes = new Map<CallerKey, Node>();
  /** Connections on this thread. */
  here = 0;
  /** Nodes that have connections on this thread. */
  busyNodes = 0;
  /** Silent connections on this thread, its nodes' included. */
  silentHere = 0;
  /** Nodes that have silent connections on this thread, and some that had. */
  readonly droppable = new Set<Node>();
  isInDroppable = false;
  /** The largest of them, when one was last looked for. */
  largest: Node | undefined;
  /** In the order they came. */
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

  /** `member`: the part of the caller's share that this connection belongs to, if the share is divided. */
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

  /** Half of the connections are in use. */
  get isScarce(): boolean {
    return this.#connectionsOf(this.#root) * 2 >= this.#config.connectionsMax;
  }

  /** Counts one more connection of this caller. False: there is no room for it, and it is not counted. */
  enter(caller: Share): boolean {
    const node = caller as Node;
    const total = this.#count(node);
    if (total <= this.#config.connectionsMax || this.#freeCapacity(node, total)) return true;
    const { isFirst, connections } = this.#claimReport(node);
    this.leave(caller);
    this.#deps.onRefused(caller, connections, isFirst);
    return false;
  }

  /** Returns the connections of all callers. */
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

  /** A connection that is no longer silent counts for another caller. False: that one has no room for it, and it stays where it was. */
  move(from: Share, to: Share): boolean {
    this.leave(from);
    if (this.enter(to)) return true;
    this.#count(from as Node);
    return false;
  }

  /** It may be dropped from now on. */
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

  /** It may not be dropped any more: it has spoken, or is gone. */
  unmarkSilent(caller: Share, connection: SilentConnection): void {
    const leaf = caller as Node;
    if (!leaf.silent.delete(connection)) return;
    for (let node: Node | undefined = leaf; node !== undefined; node = node.parent)
      node.silentHere--;
  }

  // ---- at the limit

  /** For a connection that is counted already. */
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
    // The second half is for callers whose group is within its part: members of a large group cannot use it up.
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

  /** Another thread let somebody in beyond the limit: silent connections of callers above their part make up for it. */
  shed(): void {
    const { connectionsMax, connectionsSlot } = this.#config;
    while (this.#deps.slots.read(connectionsSlot) > connectionsMax)
      if (!this.#drop(this.#greediest(1))) return;
  }

  /** Of those that have something to lose here, the largest member above its part of the largest group above its part. A caller within
   *  its part keeps its silent connections: they may be a moment old. `others`: groups that this thread does not know. */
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

  /** The largest of last time, and some others. */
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

  /** By their groups, or within one group. */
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

  /** By the callers that this thread knows: connections are spread over threads at random. */
  #fairShareOf({ parent }: Node, others: number): number {
    if (parent === undefined) return this.#config.connectionsMax;
    const count = Math.max(1, parent.busyNodes) + (parent === this.#root ? others : 0);
    return this.#fairShareOf(parent, others) / count;
  }

  /** The oldest silent connection of `from`. False: it has none. */
  #drop(from: Node | undefined): boolean {
    const [oldest] = from?.silent ?? [];
    if (from === undefined || oldest === undefined) return false;
    const { isFirst, connections } = this.#claimReport(from);
    this.unmarkSilent(from, oldest); // whatever cut() does, it is not chosen again
    this.#deps.onDropped(from, connections, isFirst);
    oldest.cut();
    return true;
  }

  /** `held`: by its group. */
  #claimReport(caller: Node): { readonly isFirst: boolean; readonly connections: number } {
    const { slots, wallMs } = this.#deps;
    const group = groupOf(caller);
    const minute = Math.floor(wallMs() / MINUTE_MS) | 0;
    const last = slots.read(caller.slot + 1);
    const isFirst = last !== minute && slots.exchange(caller.slot + 1, last, minute) === last;
    return { isFirst, connections: this.#connectionsOf(group) };
  }
}

function removeFromDroppable(node: Node, parent: Node): void {
  parent.droppable.delete(node);
  node.isInDroppable = false;
}

/** The share at the first level that it is, or is part of. */
const groupOf = (node: Node): Node =>
  node.parent?.parent === undefined ? node : groupOf(node.parent);
