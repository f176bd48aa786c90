// Each member monitors two neighbours by heartbeats: the members before and after it in a ring. The
// ring is ordered by a hash of the names, so that hosts of one rack are not adjacent. If no
// heartbeats arrive (a firewall drops them), pings are used instead.
import { Backoff } from "#agent/base/backoff.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { Message } from "./codec.ts";
import { type HeartbeatPlan, TOKEN_BYTES } from "./heartbeats.ts";
import type { Member } from "./member.ts";
import type { MemberTable } from "./member-table.ts";
import { ringHash } from "./neighbour-order.ts";

/** This member's heartbeat endpoint, which may run on another thread. */
export interface HeartbeatEndpoint {
  /** The local port for heartbeats from this address. Undefined if there is none yet. */
  portFor(address: string): number | undefined;
  update(plan: HeartbeatPlan): void;
  /** Config servers neither send heartbeats nor expect them. */
  isNeighbour(name: string): boolean;
}

/**
 * The endpoint for a config server. Agents monitor each other, so the server can probe them less
 * often.
 */
export const WATCHED_BY_OTHERS: HeartbeatEndpoint = {
  portFor: () => undefined,
  update() {},
  isNeighbour: () => false,
};

export interface NeighboursDeps {
  readonly clock: Pick<Clock, "nowMs">;
  readonly table: MemberTable;
  readonly endpoint: HeartbeatEndpoint | undefined;
  randomBytes(count: number): Uint8Array;
  send(to: Member, message: Message): void;
}

/**
 * Initial interval for repeating the request to a neighbour that sends no heartbeats. It doubles
 * each time.
 */
const RETRY_MS = 1_000;
const RETRY_MS_MAX = 64_000;

interface Watched {
  readonly member: Member;
  /** The member's address at the time of the request. */
  readonly address: string;
  readonly token: Uint8Array;
  isReceiving: boolean;
  requestAtMs: number;
  readonly backoff: Backoff;
}

type Wanted = Extract<Message, { is: "heartbeats_wanted" }>;

export class Neighbours {
  readonly #deps: NeighboursDeps;
  #watched: readonly Watched[] = [];
  /** The latest heartbeat request of each neighbour, by name. */
  readonly #wanted = new Map<string, Wanted>();
  #silentAt = 0;
  #isStale = true;

  constructor(deps: NeighboursDeps) {
    this.#deps = deps;
  }

  /** Call when members joined, left, died or returned. */
  changed(): void {
    this.#isStale = true;
  }

  watches(member: Member): boolean {
    return this.#watched.some((one) => one.member === member);
  }

  #refresh(): void {
    this.#isStale = false;
    const members = this.#find();
    const watched = members.map((member) => this.#watchedAs(member));
    if (members.length === this.#watched.length && !watched.includes(undefined)) return;
    this.#watched = members.map((member, i) => watched[i] ?? this.#watch(member));
    for (const name of this.#wanted.keys())
      if (!members.some((member) => member.name === name)) this.#wanted.delete(name);
    this.#publishPlan();
  }

  /** Call when the heartbeat sockets were reopened, so that neighbours learn the new ports. */
  reopened(): void {
    this.#watched = this.#watched.map(({ member }) => this.#watch(member));
    this.#publishPlan();
  }

  #watchedAs(member: Member): Watched | undefined {
    return this.#watched.find((one) => one.member === member && one.address === member.address);
  }

  #watch(member: Member): Watched {
    return {
      member,
      address: member.address,
      token: this.#deps.randomBytes(TOKEN_BYTES),
      isReceiving: false,
      requestAtMs: this.#deps.clock.nowMs(),
      backoff: new Backoff({ baseMs: RETRY_MS, maxMs: RETRY_MS_MAX }),
    };
  }

  /** Finds the first live member after this one in the ring, and the first before it. */
  #find(): Member[] {
    const { table, endpoint } = this.#deps;
    const own = ringHash(table.self);
    let [after, before]: (Member | undefined)[] = [];
    let [least, most] = [Number.POSITIVE_INFINITY, Number.NEGATIVE_INFINITY];
    for (const member of table.all()) {
      const status = member.known?.status;
      const isLive = (status === "alive" || status === "suspect") && !member.isUnreachable;
      if (!isLive || endpoint?.isNeighbour(member.name) !== true) continue;
      const distance = (member.ringPosition - own) >>> 0;
      if (distance < least) [after, least] = [member, distance];
      if (distance > most) [before, most] = [member, distance];
    }
    return [...new Set([after, before])].filter((one) => one !== undefined);
  }

  #publishPlan(): void {
    this.#deps.endpoint?.update({
      sent: [...this.#wanted.values()].flatMap(({ from, port, token }) => {
        const address = this.#deps.table.get(from)?.address;
        return address === undefined ? [] : [{ address, port, token }];
      }),
      awaited: this.#watched.map(({ member, token }) => ({ name: member.name, token })),
    });
  }

  /**
   * Handles a heartbeat request. Only neighbours get heartbeats; a member that is not a neighbour
   * yet repeats its request.
   */
  requested(message: Wanted): void {
    if (!this.#watched.some(({ member }) => member.name === message.from)) return;
    this.#wanted.set(message.from, message);
    this.#publishPlan();
  }

  received(name: string): void {
    const one = this.#of(name);
    if (one === undefined) return;
    one.isReceiving = true;
    one.backoff.reset();
  }

  /** Records missed heartbeats, and returns the member if it is monitored. */
  missed(name: string): Member | undefined {
    const one = this.#of(name);
    if (one === undefined) return undefined;
    one.isReceiving = false;
    one.requestAtMs = this.#deps.clock.nowMs();
    return one.member;
  }

  #of(name: string): Watched | undefined {
    return this.#watched.find(({ member }) => member.name === name);
  }

  /** Requests heartbeats from the neighbours that send none. Call it often. */
  requestMissing(): void {
    const { clock, endpoint, table, send } = this.#deps;
    if (endpoint === undefined) return;
    if (this.#isStale) this.#refresh();
    const nowMs = clock.nowMs();
    for (const one of this.#watched) {
      const port = endpoint.portFor(one.member.address);
      if (one.isReceiving || port === undefined || nowMs < one.requestAtMs) continue;
      one.requestAtMs = nowMs + one.backoff.nextMs();
      const { member, token } = one;
      send(member, { is: "heartbeats_wanted", from: table.self, to: member.name, port, token });
    }
  }

  /** Whether this member can rely on neighbours' heartbeats for failure detection. */
  get areWatched(): boolean {
    return this.#deps.endpoint !== undefined;
  }

  /**
   * The next neighbour that must be pinged instead, round-robin. Undefined if all heartbeats
   * arrive.
   */
  get nextSilent(): Member | undefined {
    const silent = this.#watched.filter(({ isReceiving }) => !isReceiving);
    return silent[this.#silentAt++ % Math.max(1, silent.length)]?.member;
  }
}
