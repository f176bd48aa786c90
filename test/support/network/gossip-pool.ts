// Gossip members on the simulated mesh's machines and network. They run without the rest of an agent,
// so that a pool can have 10,000 of them.
import { assert } from "#agent/base/assert.ts";
import type { Random } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { GossipNet } from "#agent/membership/gossip-net.ts";
import { HEARTBEAT_MS, type HeartbeatPlan, Heartbeats } from "#agent/membership/heartbeats.ts";
import { KEY_BYTES, Keyring, SEAL_BYTES } from "#agent/membership/keyring.ts";
import type { MemberView } from "#agent/membership/member.ts";
import { type HeartbeatEndpoint, WATCHED_BY_OTHERS } from "#agent/membership/neighbours.ts";
import { type MemberAddress, Roster } from "#agent/membership/roster.ts";
import { Swim } from "#agent/membership/swim.ts";
import { Machine } from "#test/simulation/world/kernel/machine.ts";
import type { Network } from "#test/simulation/world/kernel/network.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { createNetwork } from "./machines.ts";

/** How long agents wait for a reply over a stream. */
const STREAM_MS = 3_000;
const HEARTBEAT_SOONER_MS = 30;

export interface PoolConfig {
  readonly members: number;
  readonly seed: number;
  /** The fraction of datagrams that are lost. */
  readonly loss: number;
  readonly delayMaxMs: number;
  /**
   * Skips encryption, which is the same for all members. A large pool then runs several times
   * faster.
   */
  readonly isUnsealed?: boolean;
  /** Every nth member runs a version without heartbeats. 1 means all. */
  readonly oldVersionEvery?: number;
  /** The name of a member that tracks all others, as a config server does. */
  readonly server?: string;
  /** Whether one member sends traffic to another. By default all do. */
  calls?(from: SimulatedNode, to: string): boolean;
}

export class SimulatedPool {
  readonly clock = new VirtualClock();
  readonly network: Network;
  readonly random: Random;
  readonly nodes: readonly SimulatedNode[];
  readonly config: PoolConfig;
  readonly key: Uint8Array;
  /** One-way partitions, as `FROM>TO`. */
  readonly cuts = new Set<string>();
  /** The server's member list, which all members share. */
  roster: Roster;
  #wrongAt = 0;
  datagrams = 0;
  /** Bytes of datagrams, streams and heartbeats, with encryption overhead and without headers. */
  bytes = 0;
  heartbeats = 0;

  constructor(config: PoolConfig) {
    this.config = config;
    this.network = createNetwork(config.seed, this.clock);
    this.network.delayMs = config.delayMaxMs / 2;
    this.network.losses.add((from, to) => Number(this.isCut(from, to)));
    this.random = this.network.scheduler.random;
    this.key = this.randomBytes(KEY_BYTES);
    this.nodes = Array.from({ length: config.members }, (_, i) => new SimulatedNode(this, i));
    this.roster = Roster.of(this.nodes.map(({ address }) => address));
    for (const node of this.nodes) node.start();
  }

  /** Gives all running members a new list. */
  list(roster: Roster): void {
    this.roster = roster;
    for (const node of this.nodes)
      for (const name of node.swim?.setMembers(roster) ?? []) node.markedDown.delete(name);
  }

  countPacket({ length }: Uint8Array): void {
    this.bytes += length + (this.config.isUnsealed === true ? SEAL_BYTES : 0);
  }

  nodeAt({ port }: Pick<MemberAddress, "port">): SimulatedNode {
    return this.nodes[port - 1] as SimulatedNode;
  }

  randomBytes(count: number): Uint8Array {
    const bytes = new Uint8Array(count);
    for (let i = 0; i < count; i++) bytes[i] = this.random.int32() & 255;
    return bytes;
  }

  keyring(): Keyring {
    const keyring = new Keyring([this.key], (count) => this.randomBytes(count));
    if (this.config.isUnsealed !== true) return keyring;
    return Object.assign(keyring, {
      seal: (message: Uint8Array) => message,
      open: (message: Uint8Array) => message,
    });
  }

  isCut(from: Machine, to: Machine): boolean {
    return this.cuts.size > 0 && this.cuts.has(`${from.name}>${to.name}`);
  }

  pick(): SimulatedNode {
    return this.nodes[Math.floor(this.random.unit() * this.nodes.length)] as SimulatedNode;
  }

  /**
   * Describes one wrong view of a running member: a live member seen as not alive or down, or a
   * dead one not seen as dead. Undefined if all agree.
   */
  disagreement(): string | undefined {
    const dead = this.nodes.filter(({ isUp }) => !isUp);
    // Starts with the member that was wrong last time.
    for (let i = 0; i < this.nodes.length; i++) {
      const at = (this.#wrongAt + i) % this.nodes.length;
      const node = this.nodes[at] as SimulatedNode;
      if (!node.isUp) continue;
      if (node.views.length === 0) return `${node.name} has not started`;
      const wrong = node.views.find((view) => isWrong(view, this.nodeAt(view).isUp));
      // A member of a large pool has no view of most others.
      const missed = dead.find(({ name }) => !node.markedDown.has(name));
      if (wrong === undefined && missed === undefined) continue;
      this.#wrongAt = at;
      if (wrong === undefined) return `${node.name} has not lowered ${missed?.name}`;
      return `${node.name} says ${wrong.name} is ${wrong.status}${wrong.isDown ? ", down" : ""}`;
    }
    return undefined;
  }

  /** Virtual milliseconds until the claim holds. */
  msUntil(claim: () => boolean, limitMs: number): number {
    const startedMs = this.clock.nowMs();
    while (!claim()) {
      if (this.clock.nowMs() - startedMs > limitMs) return Number.POSITIVE_INFINITY;
      this.clock.pass(50);
    }
    return this.clock.nowMs() - startedMs;
  }
}

function isSame(one: Uint8Array, other: Uint8Array): boolean {
  for (let i = 0; i < one.length; i++) if (one[i] !== other[i]) return false;
  return true;
}

const isWrong = ({ status, isDown }: MemberView, isUp: boolean): boolean =>
  isUp ? isDown || (status !== "alive" && status !== "unknown") : !isDown || status !== "dead";

export class SimulatedNode implements GossipNet {
  readonly name: string;
  readonly address: MemberAddress;
  readonly machine: Machine;
  readonly #pool: SimulatedPool;
  swim: Swim | undefined;
  #frozen: (() => void)[] | undefined;
  #heartbeats: Heartbeats | undefined;
  /** The heartbeats in its socket buffer. */
  #waiting: Uint8Array[] = [];
  #clockReads = 0;
  /** The offset of its wall clock, as it has detected it. */
  knownAheadMs: number | undefined;
  /** Member name -> when this member last marked it down. */
  readonly markedDown = new Map<string, number>();
  /** Called with each view that changed. */
  onChange: ((view: MemberView) => void) | undefined;

  constructor(pool: SimulatedPool, at: number) {
    this.#pool = pool;
    this.name = `vm-${at}`;
    this.machine = new Machine(this.name, `10.0.${at >> 8}.${at & 255}`, pool.network);
    this.address = { name: this.name, address: this.machine.address, port: at + 1 };
  }

  get isUp(): boolean {
    return this.machine.isOn;
  }

  get views(): readonly MemberView[] {
    return this.swim?.members ?? [];
  }

  get #time() {
    const { clock } = this.#pool;
    return {
      clock: {
        // Like a real clock, it never returns the same value twice.
        nowMs: () => clock.nowMs() + ++this.#clockReads * 1e-9,
        wallMs: () => this.machine.wallMs,
      },
      timers: {
        after: (ms: number, task: () => void) => clock.after(ms, () => this.#whenAwake(task)),
      },
    };
  }

  /** Undefined for an earlier version without heartbeats. */
  #startHeartbeats(): HeartbeatEndpoint | undefined {
    const { oldVersionEvery, server } = this.#pool.config;
    if (this.name === server) return WATCHED_BY_OTHERS;
    if (oldVersionEvery !== undefined && this.address.port % oldVersionEvery === 0)
      return undefined;
    const { clock, timers } = this.#time;
    let plan: HeartbeatPlan = { sent: [], awaited: [] };
    const heartbeats = new Heartbeats({
      clock,
      net: {
        setPlan: (next) => {
          plan = next;
        },
        exchange: () => {
          for (const { port, token } of plan.sent) this.#beat(port, token);
          let received = 0;
          for (const datagram of this.#waiting) {
            const at = plan.awaited.findIndex(({ token }) => isSame(token, datagram));
            if (at >= 0) received |= 1 << at;
          }
          this.#waiting.length = 0;
          return received;
        },
      },
      onReceived: (name) => this.swim?.heartbeatReceived(name),
      onMissed: (name) => this.swim?.heartbeatMissed(name),
      onClockSet: () => this.swim?.clockSet(),
    });
    const run = (): void => {
      if (this.#heartbeats !== heartbeats) return; // it crashed
      if (clock.nowMs() >= heartbeats.dueMs - HEARTBEAT_SOONER_MS) heartbeats.run();
      // Runs up to HEARTBEAT_SOONER_MS early, like a thread that serves requests
      // (agent/os/loop/loop.ts), or slightly late.
      const variesMs = (this.#pool.random.unit() - 0.75) * HEARTBEAT_SOONER_MS;
      const dueMs = heartbeats.dueMs - clock.nowMs() + variesMs;
      timers.after(Math.max(1, Math.min(dueMs, HEARTBEAT_MS)), run);
    };
    this.#heartbeats = heartbeats;
    timers.after(HEARTBEAT_MS * this.#pool.random.unit(), run);
    return {
      portFor: () => this.address.port,
      update: (next: HeartbeatPlan) => heartbeats.update(next),
      isNeighbour: (name) => name !== server,
    };
  }

  #beat(port: number, datagram: Uint8Array): void {
    const pool = this.#pool;
    pool.heartbeats++;
    pool.bytes += datagram.length;
    const node = pool.nodeAt({ port });
    this.#sendDatagram(node, () => node.#waiting.push(datagram));
  }

  /** Boots with no state except the server's member list. */
  /** `down`: the members that were down for its previous process. */
  start(down: readonly string[] = []): void {
    const { clock, random } = this.#pool;
    this.#waiting = [];
    this.markedDown.clear();
    for (const name of down) this.markedDown.set(name, clock.nowMs());
    this.machine.powerOn();
    this.swim = new Swim(
      { name: this.name, server: this.#pool.config.server },
      {
        ...this.#time,
        heartbeats: this.#startHeartbeats(),
        random,
        randomBytes: (count) => this.#pool.randomBytes(count),
        keyring: this.#pool.keyring(),
        net: this,
        log: { ...SILENT_LOG, error: (_, fields) => assert(false, String(fields?.["bug"])) },
        onOwnClock: (aheadMs) => {
          this.knownAheadMs = aheadMs;
        },
        isCalled: (name) => this.#pool.config.calls?.(this, name) ?? true,
        onChange: (view) => {
          const { name, isDown } = view;
          this.onChange?.(view);
          if (!isDown) this.markedDown.delete(name);
          else if (!this.markedDown.has(name)) this.markedDown.set(name, clock.nowMs());
        },
      },
    );
    const swim = this.swim;
    clock.after(random.unit() * 200, () => {
      swim.setMembers(this.#pool.roster);
      swim.start();
      for (const name of down) swim.restoreDown(name);
    });
  }

  /** Like SIGSTOP: no timer runs and nothing is read. Datagrams wait in the socket buffer. */
  freeze(): void {
    this.#frozen = [];
  }

  thaw(): void {
    const waiting = this.#frozen ?? [];
    this.#frozen = undefined;
    for (const task of waiting) task();
  }

  /** Repeatedly stalls for up to `stallMaxMs` and then runs for up to `runMaxMs`. */
  starve(stallMaxMs: number, runMaxMs: number): void {
    const { clock, random } = this.#pool;
    clock.after(random.unit() * runMaxMs, () => {
      this.freeze();
      clock.after(random.unit() * stallMaxMs, () => {
        this.thaw();
        this.starve(stallMaxMs, runMaxMs);
      });
    });
  }

  #whenAwake(task: () => void): void {
    if (this.#frozen === undefined) task();
    else this.#frozen.push(task);
  }

  /** Simulates a power loss. */
  crash(): void {
    this.machine.isOn = false;
    this.swim?.stop();
    this.#heartbeats = undefined;
    this.swim = undefined;
  }

  send(to: MemberAddress, datagram: Uint8Array): void {
    const pool = this.#pool;
    pool.datagrams++;
    pool.countPacket(datagram);
    const node = pool.nodeAt(to);
    this.#sendDatagram(node, () => node.#whenAwake(() => node.swim?.receive(datagram)));
  }

  #sendDatagram(to: SimulatedNode, receive: () => void): void {
    const { network, random, config } = this.#pool;
    if (random.unit() >= config.loss) network.send(this.machine, to.machine, undefined, receive);
  }

  request(
    to: MemberAddress,
    request: Uint8Array,
    onReply: (bytes: Uint8Array | undefined) => void,
  ): void {
    const pool = this.#pool;
    const node = pool.nodeAt(to);
    pool.countPacket(request);
    const timeout = this.#time.timers.after(STREAM_MS, () => onReply(undefined));
    if (pool.isCut(node.machine, this.machine)) return; // the handshake fails
    const limitMs = pool.clock.nowMs() + STREAM_MS;
    const respond = (): void => {
      const bytes = node.swim?.respond(request);
      if (bytes !== undefined) pool.countPacket(bytes);
      pool.network.send(node.machine, this.machine, undefined, () => {
        timeout.cancel();
        if (pool.clock.nowMs() < limitMs) this.#whenAwake(() => onReply(bytes));
      });
    };
    pool.network.send(this.machine, node.machine, undefined, () => node.#whenAwake(respond));
  }
}
