// Tests the automatic removal of hosts that stay disconnected, and its safeguards against mass
// removal.
import { expect, test } from "bun:test";
import type { MemberReport } from "#agent/api/session/gossip.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { HostRecord } from "#registry/store/store.ts";
import { ABSENCE_CHECK_MS, AbsentHosts, RECONNECT_GRACE_MS } from "./absent-hosts.ts";

const MINUTE_MS = 60_000;
const AFTER_MS = 5 * MINUTE_MS;
const HELD_MAX_MS = 120 * MINUTE_MS;

const hostOf = (name: string, joinedAtMs = 0): HostRecord => ({
  name,
  serviceAccounts: [],
  addresses: [],
  areAddressesPinned: false,
  joinedAtMs,
  memberSinceMs: 0,
  ...(name.startsWith("pet") ? {} : { removeAfterMs: AFTER_MS }),
});

/** A server whose hosts are all connected at first. */
class World {
  hosts: readonly HostRecord[];
  connected: readonly string[];
  elsewhere: readonly string[] | "unreachable" = [];
  pool: { readonly [name: string]: MemberReport["status"] } = {};
  nowMs = 0;
  readonly audit: string[] = [];
  readonly absent: AbsentHosts;
  #poll: () => unknown = () => undefined;

  constructor(...names: readonly string[]) {
    this.hosts = names.map((name) => hostOf(name));
    this.connected = names;
    this.absent = new AbsentHosts(
      { deferMaxMs: HELD_MAX_MS },
      {
        log: SILENT_LOG,
        clock: { nowMs: () => this.nowMs, wallMs: () => 0 },
        timers: {
          after: (_ms, task) => {
            this.#poll = task;
            return { cancel() {} };
          },
        },
        hosts: () => this.hosts,
        connected: () => this.connected,
        seenByOthers: () =>
          this.elsewhere === "unreachable"
            ? Promise.reject(new Error("Consul is unreachable"))
            : Promise.resolve(this.elsewhere),
        members: () =>
          Object.entries(this.pool).map(([name, status]) => ({ name, status, isDown: false })),
        changeHosts: (_who, compute) => {
          const { removeHosts = [], actions = [] } = compute(this.hosts) ?? {};
          this.hosts = this.hosts.filter(({ name }) => !removeHosts.includes(name));
          this.audit.push(...actions);
          return Promise.resolve({ ok: true });
        },
      },
    );
    this.absent.start();
  }

  /** Returns the names of the remaining hosts. */
  async pass(ms: number): Promise<string> {
    for (const untilMs = this.nowMs + ms; this.nowMs < untilMs; ) {
      this.nowMs += ABSENCE_CHECK_MS;
      await this.#poll();
    }
    return this.hosts.map(({ name }) => name).join(" ");
  }
}

test("an absent host is removed after its timeout and not before; a host without a timeout stays", async () => {
  const world = new World("a", "b", "pet");
  world.connected = ["a"];
  expect(await world.pass(AFTER_MS)).toBe("a b pet");
  expect(await world.pass(ABSENCE_CHECK_MS)).toBe("a pet");
  expect(world.audit).toEqual(["remove host b: away for 300 s"]);
  expect(await world.pass(2 * HELD_MAX_MS)).toBe("a pet");
});

test("a reconnect resets the absence timer, and a new host with the same name starts from zero", async () => {
  const world = new World("a", "b", "x", "y");
  world.connected = ["x", "y"];
  await world.pass(AFTER_MS - MINUTE_MS);
  world.connected = ["a", "x", "y"];
  world.hosts = world.hosts.map((host) => (host.name === "b" ? hostOf("b", 1) : host));
  await world.pass(ABSENCE_CHECK_MS);
  world.connected = ["x", "y"];
  expect(await world.pass(AFTER_MS - MINUTE_MS)).toBe("a b x y");
  expect(await world.pass(2 * MINUTE_MS)).toBe("x y");
});

test("a host that is connected to another server, or alive in gossip, is not absent", async () => {
  const world = new World("a", "b", "c");
  world.connected = [];
  world.elsewhere = ["a"];
  world.pool = { a: "dead", b: "alive", c: "suspect" };
  expect(await world.pass(2 * AFTER_MS)).toBe("a b");
});

test("time in which the server stalled or could not reach its store does not count", async () => {
  const world = new World("a", "b");
  world.connected = ["a"];
  await world.pass(AFTER_MS - MINUTE_MS);
  world.nowMs += 10 * AFTER_MS;
  expect(await world.pass(AFTER_MS - MINUTE_MS)).toBe("a b");
  world.elsewhere = "unreachable";
  await world.pass(2 * AFTER_MS);
  world.elsewhere = [];
  expect(await world.pass(AFTER_MS - MINUTE_MS)).toBe("a b");
  expect(await world.pass(2 * MINUTE_MS)).toBe("a");
});

test("a server that has just started lets agents reconnect, however short their timeout", async () => {
  const world = new World("a");
  world.hosts = [{ ...hostOf("a"), removeAfterMs: 10_000 }];
  world.connected = [];
  expect(await world.pass(RECONNECT_GRACE_MS - ABSENCE_CHECK_MS)).toBe("a");
  expect(await world.pass(ABSENCE_CHECK_MS)).toBe("");
});

test("a server that is cut off removes no host, also while the hosts return one by one", async () => {
  const world = new World("a", "b", "c", "d", "pet");
  world.connected = ["pet"];
  expect(await world.pass(10 * AFTER_MS)).toBe("a b c d pet");
  expect(world.absent.deferred).toHaveLength(4);
  world.connected = ["a", "b", "pet"];
  expect(await world.pass(AFTER_MS - MINUTE_MS)).toBe("a b c d pet");
  world.connected = ["a", "b", "c", "pet"];
  expect(await world.pass(2 * MINUTE_MS)).toBe("a b c pet");
});

test("hosts that announced their shutdown are removed even when all hosts are absent", async () => {
  const world = new World("a", "b", "c", "d", "e");
  world.connected = [];
  world.pool = { a: "left", b: "left", c: "left" };
  await world.pass(MINUTE_MS);
  world.pool = {};
  expect(await world.pass(AFTER_MS)).toBe("d e");
});

test("deferred removals happen when a new host needs the capacity, on prune, and after the maximum delay", async () => {
  const world = new World("a", "b", "c", "d", "e");
  world.connected = ["a", "d", "e"];
  await world.pass(MINUTE_MS);
  world.connected = ["d", "e"];
  expect(await world.absent.evictForJoin(() => true)).toBe(false);
  await world.pass(2 * AFTER_MS);
  expect(await world.absent.evictForJoin(({ name }) => name !== "b")).toBe(true);
  expect(world.audit).toEqual([
    expect.stringMatching(/^remove host c: .* blocks a new host from joining$/),
  ]);
  world.connected = [];
  await world.pass(MINUTE_MS);
  expect(await world.absent.prune("ann")).toEqual(["a", "b"]);
  expect(await world.pass(HELD_MAX_MS - 2 * MINUTE_MS)).toBe("d e");
  expect(await world.pass(2 * MINUTE_MS)).toBe("");
});
