// The product's quota servers and hosts on the simulated mesh's machines and network. The store
// is the real SQLite one, with Consul's latency, and shared if there are several servers.
import { timeoutOf } from "#agent/api/ironmesh/rate-limit-defaults.ts";
import { durationMs } from "#agent/api/schema/duration.ts";
import type { Random, Timers } from "#agent/base/clock.ts";
import { HostTokens } from "#agent/quota/host-tokens.ts";
import type { LinkDeps } from "#agent/quota/leader-link.ts";
import type { Verdict } from "#agent/quota/messages.ts";
import { ThreadTokens } from "#agent/quota/thread-tokens.ts";
import type { Rate } from "#registry/quota/limit.ts";
import { type MeshLimit, QuotaServer } from "#registry/quota/quota-server.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { Machine } from "#test/simulation/world/kernel/machine.ts";
import type { Network } from "#test/simulation/world/kernel/network.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { createNetwork } from "#test/support/network/machines.ts";

export const LIMIT = "default/api:all";
const THREAD_MS = 0.05;
const STORE_MS = 3;
const SILENT = { error() {}, warn() {}, info() {}, debug() {} };

interface Node {
  readonly server: QuotaServer;
  /** `cut_off` reaches the hosts but not the store. `frozen` runs nothing until it is `up` again. */
  state: "up" | "killed" | "cut_off" | "frozen";
  readonly resets: (() => void)[];
}

export interface SimulatedHost {
  /** Sends one request through one of two threads. Returns true if it waits. */
  request(onVerdict: (verdict: Verdict) => void, key?: string, client?: string): boolean;
  endLeases(): void;
}

export class SimulatedQuotas {
  readonly clock: VirtualClock;
  readonly network: Network;
  readonly random: Random;
  readonly nodes: Node[] = [];
  readonly store = new SqliteStore({ path: ":memory:", epoch: 1 }).quotas;
  /** The hosts that may use LIMIT. */
  readonly selected = new Set<string>();
  limits: ReadonlyMap<string, MeshLimit> = new Map();
  /** Sees each message of a host. */
  onSent: (text: string) => void = () => {};
  /** Of the hosts that are added later. */
  timeoutMs = durationMs(timeoutOf({}));
  readonly urls: readonly string[];
  #hasPromises = false;

  constructor({ servers = 3, seed = 1, clock = new VirtualClock() } = {}) {
    this.clock = clock;
    this.network = createNetwork(seed, clock);
    this.random = this.network.scheduler.random;
    this.setRoundTrip(2);
    this.urls = Array.from({ length: servers }, (_, i) => `https://server-${i}`);
    for (let i = 0; i < servers; i++) this.start(i);
  }

  /** Sets the mean. */
  setRoundTrip(ms: number): void {
    this.network.delayMs = ms / 3;
  }

  setRate(rate: Rate, isKeyed = true): this {
    this.limits = new Map([[LIMIT, { ...rate, isKeyed, hosts: this.selected }]]);
    return this;
  }

  get leader(): Node | undefined {
    return this.nodes.find(({ server, state }) => state !== "killed" && server.ledger);
  }

  /** Starts a server, whose wall clock differs from the others. */
  start(index: number): void {
    const { clock, store } = this;
    const timers: Timers = { after: (ms, task) => clock.after(ms, () => this.#runOn(node, task)) };
    const remote = async <T>(call: () => Promise<T>): Promise<T> => {
      await new Promise<void>((resolve) => timers.after(STORE_MS, resolve));
      if (node.state === "cut_off") throw new Error("the store is unreachable");
      const result = await call();
      await new Promise<void>((resolve) => timers.after(STORE_MS, resolve));
      return result;
    };
    const server = new QuotaServer({
      clock: { nowMs: () => clock.nowMs(), wallMs: () => clock.wallMs() + 9_000 * index },
      timers,
      log: SILENT,
      limits: () => this.limits,
      ownUrls: () => this.urls.slice(index, index + 1),
      store: {
        isShared: this.urls.length > 1,
        readHead: () => remote(() => store.readHead()),
        readSegments: () => remote(() => store.readSegments()),
        write: (change) => remote(() => store.write(change)),
      },
    });
    const node: Node = { server, state: "up", resets: [] };
    this.nodes[index] = node;
  }

  kill(node = this.leader): void {
    if (node === undefined) return;
    node.state = "killed";
    for (const reset of node.resets) reset();
  }

  connect(host: string, ...[url, events]: Parameters<LinkDeps["connect"]>) {
    const node = this.nodes[this.urls.indexOf(url)] as Node;
    const [near, far] = [this.#machine(host), this.#machine(url)];
    const toServer = (task: () => void): void =>
      this.network.send(near, far, undefined, () => this.#runOn(node, task));
    const toHost = (task: () => void): void => this.network.send(far, near, undefined, task);
    const close = (reason: string): void => toHost(() => events.onClose(reason));
    const send = (text: string): void => toHost(() => events.onText(text));
    let peer: ReturnType<QuotaServer["accept"]> | undefined;
    if (node.state === "killed") close("refused");
    node.resets.push(() => close("reset"));
    toServer(() => {
      peer = node.server.accept(host, { send, close });
    });
    return {
      send: (text: string): void => {
        this.onSent(text);
        toServer(() => peer?.onText(text));
      },
      close: () => toServer(() => peer?.onClose()),
    };
  }

  addHost(name: string, entriesMax = 64): SimulatedHost {
    const { clock, random } = this;
    this.selected.add(name);
    const tokens = new HostTokens(
      { entriesMax },
      {
        clock,
        timers: clock,
        random,
        publicKey: (key) => key,
        servers: () => this.urls,
        connect: (...args) => this.connect(name, ...args),
      },
    );
    const { tokensPerMs = 1, burst = 1, isKeyed = true } = this.limits.get(LIMIT) ?? {};
    tokens.configure(
      new Map([
        [LIMIT, { timeoutMs: this.timeoutMs, failsOpen: false, tokensPerMs, burst, isKeyed }],
      ]),
    );
    const threads = [0, 1].map(() => {
      const thread: ThreadTokens = new ThreadTokens((message) =>
        clock.after(THREAD_MS, () =>
          tokens.onMessage(message, thread, (reply) =>
            clock.after(THREAD_MS, () => thread.onMessage(reply)),
          ),
        ),
      );
      return thread;
    });
    return {
      endLeases: () => tokens.endLeases(),
      request(onVerdict, key = "", client = "client") {
        const thread = threads[random.int32() & 1] as ThreadTokens;
        const verdict = thread.take(LIMIT, key);
        if (verdict !== undefined) onVerdict(verdict);
        else
          thread.acquire({ limit: LIMIT, key, client }, (late) => {
            onVerdict(late);
            return true;
          });
        return verdict === undefined;
      },
    };
  }

  /** Advances the clock, and calls `each` before every millisecond. */
  async pass(ms: number, each?: (passedMs: number) => void): Promise<void> {
    for (let passedMs = 0; passedMs < ms; passedMs++) {
      each?.(passedMs);
      this.clock.pass(1);
      if (!this.#hasPromises) continue;
      this.#hasPromises = false;
      for (let i = 0; i < 8; i++) await undefined;
    }
  }

  #machine(name: string): Machine {
    return this.network.machines.get(name) ?? new Machine(name, name, this.network);
  }

  #runOn(node: Node, task: () => void): void {
    this.#hasPromises = true;
    if (node.state === "frozen") this.clock.after(50, () => this.#runOn(node, task));
    else if (node.state !== "killed") task();
  }
}
