// Runs the health checks of many hosts in memory, on a virtual clock. Only the datagrams and the
// probed machines are simulated.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { type Log, SILENT_LOG } from "#agent/base/log.ts";
import { Roster } from "#agent/membership/roster.ts";
import { type HealthCheck, withoutFailing } from "#agent/policy/health-checks.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { HealthChecks } from "./health-checks.ts";
import { UNDECIDED_MS_MAX } from "./passing-addresses.ts";
import { parseResults, writeResults } from "./result-sync.ts";

const [A, B] = ["192.0.2.1", "192.0.2.2"];
const NAME = "default/out";
const target = (address: string, isName = false) => ({ address, isName, port: 80 });

/** Hosts h0, h1 and so on. The first eight are the candidates. */
class Pool {
  readonly clock = new VirtualClock();
  readonly hosts = new Map<string, HealthChecks>();
  /** An address, or `HOST ADDRESS` if only that host's probes fail. */
  readonly down = new Set<string>();
  /** Hosts that neither send nor receive datagrams. */
  readonly isolated = new Set<string>();
  readonly records = new Map<string, readonly string[]>();
  probes: string[] = [];
  sent: { from: string; to: string; text: string }[] = [];
  /** Calls of onChange(). */
  changes = 0;
  /** One-way. */
  delayMs = 1;
  /** Replaces a datagram's text. Undefined drops it. */
  tamper = (_from: string, text: string): string | undefined => text;
  check: HealthCheck;
  readonly #roster: Roster;
  readonly #files = new Map<string, string | undefined>();
  readonly #random = new SeededRandom(1);

  constructor(count: number, targets = [target(A), target(B)]) {
    const names = Array.from({ length: count }, (_, at) => `h${at}`);
    this.#roster = Roster.of(names.map((name) => ({ name, address: name, port: 1 })));
    const probe = { httpGet: { port: 80 }, periodSeconds: 2 };
    this.check = { name: NAME, probe, probers: names.slice(0, 8), targets, isVisible: true };
  }

  async start(): Promise<this> {
    for (const { name } of this.#roster.entries) await this.boot(name);
    await this.pass(10_000);
    return this;
  }

  async boot(name: string, isReplaced = false): Promise<HealthChecks> {
    const { clock } = this;
    const log: Log = {
      ...SILENT_LOG,
      error: (text, fields) => expect({ text, fields }).toBeNull(),
    };
    const host = new HealthChecks({
      clock,
      timers: clock,
      random: this.#random,
      log,
      files: {
        read: async () => this.#files.get(name),
        store: async (_, text) => this.#files.set(name, text).has(name),
      },
      probeAt: async ({ httpGet }, address) => {
        this.probes.push(`${name} ${address} ${httpGet?.httpHeaders?.[0]?.value ?? ""}`.trim());
        return this.down.has(address) || this.down.has(`${name} ${address}`)
          ? "status 503"
          : undefined;
      },
      resolve: (one) => this.records.get(one),
      roster: () => this.#roster,
      canSend: () => true,
      send: (to, text) => this.#send(name, to, text),
      isReplaced: () => isReplaced,
      onChange: () => this.changes++,
    });
    await host.load();
    host.apply({ host: { name }, healthChecks: [this.check] });
    if (!isReplaced) this.hosts.set(name, host);
    return host;
  }

  #send(from: string, to: string, original: string): void {
    const text = this.tamper(from, original);
    if (text === undefined || this.isolated.has(from) || this.isolated.has(to)) return;
    this.sent.push({ from, to, text });
    this.clock.after(this.delayMs, () => this.hosts.get(to)?.receive(text, from));
  }

  kill(name: string): void {
    this.hosts.get(name)?.stop();
    this.hosts.delete(name);
  }

  async pass(ms: number): Promise<void> {
    for (let leftMs = ms; leftMs > 0; leftMs -= 50) {
      this.clock.pass(50);
      for (let turn = 0; turn < 8; turn++) await undefined;
    }
  }

  /** The hosts that skip the address. */
  skipping(address: string): string[] {
    const id = `${address}:80`;
    return [...this.hosts]
      .flatMap(([name, one]) => (one.failing?.[NAME]?.includes(id) ? name : []))
      .sort();
  }

  /** The hosts that would send traffic to the address, under `failTrafficOnPanic`. */
  using(address: string): string[] {
    const healthCheck = { name: NAME, port: 80, failsOnPanic: true, closesConnections: false };
    const all = this.check.targets.map((one) => ({ endpoint: { ...one, healthCheck } }));
    return [...this.hosts].flatMap(([name, { failing }]) =>
      withoutFailing(all, failing).some(({ endpoint }) => endpoint.address === address) ? name : [],
    );
  }

  /** The numbers of hosts that use the address, at each step of this time. */
  async usersOver(ms: number, address: string): Promise<number[]> {
    const counts = new Set([this.using(address).length]);
    for (let leftMs = ms; leftMs > 0; leftMs -= 50) {
      await this.pass(50);
      counts.add(this.using(address).length);
    }
    return [...counts];
  }

  edit(changes: Partial<HealthCheck>, names: Iterable<string> = this.hosts.keys()): void {
    this.check = { ...this.check, ...changes };
    for (const name of names)
      this.hosts.get(name)?.apply({ host: { name }, healthChecks: [this.check] });
  }

  /** The hosts that probe in the next 10 s. */
  async probers(): Promise<string[]> {
    this.probes = [];
    await this.pass(10_000);
    return [...new Set(this.probes.map((one) => one.split(" ")[0] ?? ""))].sort();
  }

  /** Makes a prober reply with these results, whatever its probes show. */
  lie(host: string, results: () => string): void {
    this.tamper = (from, text) =>
      from === host && text.startsWith("reply") ? text.replace(/\S+$/, results()) : text;
  }
}

test.each([5, 500])(
  "with %d hosts, an endpoint gets 3 probes in each period, and all hosts follow",
  async (count) => {
    const pool = await new Pool(count).start();
    expect(new Set(pool.probes.map((one) => one.split(" ")[0])).size).toBe(3);
    pool.sent = [];
    expect(await pool.probers()).toEqual(["h0", "h1", "h2"]);
    expect(pool.probes.filter((one) => one.endsWith(A))).toHaveLength(15);
    expect(
      pool.sent.filter(({ to, text }) => to === "h0" && text.startsWith("query")).length,
    ).toBeLessThan(700);
    pool.down.add(A);
    await pool.pass(3_900);
    expect(pool.skipping(A)).toEqual([]); // fewer than 3 failures
    await pool.pass(3_100);
    expect([pool.skipping(A).length, pool.skipping(B)]).toEqual([count, []]);
    pool.down.clear();
    await pool.pass(3_000);
    expect(pool.skipping(A)).toEqual([]);
  },
);

test("a prober that cannot reach an endpoint removes it for no host, and reports the reason", async () => {
  const pool = await new Pool(5).start();
  pool.down.add(`h1 ${A}`);
  pool.changes = 0;
  await pool.pass(20_000);
  expect(pool.changes).toBe(0);
  expect(pool.hosts.get("h1")?.warnings.map(({ message }) => message)).toEqual([
    `the probe of HealthCheck ${NAME} fails for ${A}:80 (status 503)`,
  ]);
});

test.each([3, 5])(
  "among %d hosts, a hostile prober neither removes nor retains an endpoint",
  async (count) => {
    const pool = await new Pool(count).start();
    pool.lie("h0", () => JSON.stringify({ [NAME]: [`${B}:80`] }));
    pool.down.add(A);
    await pool.pass(10_000);
    expect([pool.skipping(A).length, pool.skipping(B)]).toEqual([count, []]);
  },
);

test("a hostile prober removes no endpoint when it is the only one left", async () => {
  const pool = await new Pool(9).start();
  pool.lie("h0", () => JSON.stringify({ [NAME]: [`${B}:80`] }));
  for (let at = 1; at < 8; at++) pool.kill(`h${at}`);
  await pool.pass(30_000);
  expect(pool.skipping(B)).toEqual([]);
  expect(pool.hosts.get("h8")?.warnings).toMatchObject([{ code: "health_check_no_quorum" }]);
});

test("a member without the nonce forges no result, and its hints cause few queries", async () => {
  const pool = await new Pool(5).start();
  pool.sent = [];
  pool.changes = 0;
  for (let step = 0; step < 200; step++) {
    for (const prober of ["h0", "h1"]) pool.hosts.get("h4")?.receive(`hint ${prober}`, `${step}`);
    for (const nonce of ["", "undefined", crypto.randomUUID()])
      pool.hosts.get("h4")?.receive(`reply ${nonce} 0 1 {"${NAME}":["${A}:80"]}`, "h3");
    await pool.pass(50);
  }
  expect(pool.changes).toBe(0);
  expect(pool.sent.filter(({ from, to }) => from === "h4" && to === "h0").length).toBeLessThan(45);
  expect(await pool.probers()).toEqual(["h0", "h1", "h2"]);
});

test("forged hints silence no prober, also over a slow path", async () => {
  const pool = await new Pool(9).start();
  pool.delayMs = 300;
  pool.down.add(A);
  for (let step = 0; step < 200; step++) {
    for (const prober of ["h0", "h1", "h2"]) pool.hosts.get("h8")?.receive(`hint ${prober}`, "h7");
    await pool.pass(50);
  }
  expect(pool.skipping(A)).toContain("h8");
});

test("standbys replace dead probers without restoring a failed endpoint, and yield again", async () => {
  const pool = await new Pool(10).start();
  pool.down.add(A);
  await pool.pass(10_000);
  pool.changes = 0;
  for (const name of ["h0", "h1", "h2"]) pool.kill(name);
  await pool.pass(15_000);
  expect(await pool.probers()).toEqual(["h3", "h4", "h5"]);
  await pool.pass(UNDECIDED_MS_MAX);
  expect([pool.skipping(A).length, pool.changes]).toEqual([7, 0]);
  await pool.boot("h1");
  await pool.pass(5_000);
  expect(await pool.probers()).toEqual(["h1", "h3", "h4"]);
});

test("with 1 or 2 hosts, each host follows its own probe", async () => {
  for (const count of [1, 2]) {
    const pool = await new Pool(count).start();
    pool.lie("h1", () => JSON.stringify({ [NAME]: [`${B}:80`] }));
    pool.down.add(`h0 ${A}`);
    await pool.pass(10_000);
    expect([pool.skipping(A), pool.skipping(B)]).toEqual([["h0"], []]);
  }
});

test("a host that reaches no prober skips a failed endpoint for a minute, then uses it", async () => {
  const pool = await new Pool(9).start();
  pool.down.add(A);
  await pool.pass(10_000);
  pool.isolated.add("h8");
  await pool.pass(UNDECIDED_MS_MAX);
  expect(pool.skipping(A)).toContain("h8");
  await pool.pass(10_000);
  expect(pool.skipping(A)).not.toContain("h8");
});

test("polls make up for lost hints", async () => {
  const pool = await new Pool(9).start();
  pool.tamper = (_, text) => (text.startsWith("hint") ? undefined : text);
  pool.down.add(A);
  await pool.pass(9_000);
  expect(pool.skipping(A)).toHaveLength(9);
});

test("a restart of all agents restores no endpoint, and an old process follows its successor", async () => {
  const pool = await new Pool(4).start();
  pool.down.add(A);
  await pool.pass(10_000);
  const names = [...pool.hosts.keys()];
  for (const name of names) pool.kill(name);
  for (const name of names) await pool.boot(name);
  const old = await pool.boot("h0", true);
  pool.changes = 0;
  await pool.pass(20_000);
  expect([pool.skipping(A).length, pool.changes, old.failing]).toEqual([
    4,
    0,
    { [NAME]: [`${A}:80`], [`passing:${NAME}`]: [`${B}:80`] },
  ]);
  pool.down.clear();
  await pool.pass(5_000);
  expect(old.failing).toEqual({ [`passing:${NAME}`]: [`${A}:80`, `${B}:80`] });
});

test("each address of a name is probed with the name as its Host, except loopback", async () => {
  const pool = new Pool(4, [target("db.example", true)]);
  pool.records.set("db.example", [A, B, "127.0.0.1"]);
  pool.down.add(A);
  await pool.start();
  expect(new Set(pool.probes.map((one) => one.slice(3)))).toEqual(
    new Set([`${A} db.example`, `${B} db.example`]),
  );
  expect([pool.skipping(A).length, pool.skipping(B)]).toEqual([4, []]);
  pool.records.set("db.example", [B]);
  await pool.pass(2_000);
  pool.probes = [];
  await pool.pass(4_000);
  expect([pool.skipping(A), pool.probes.filter((one) => one.includes(A))]).toEqual([[], []]);
});

test("the failure of 256 IPv6 endpoints arrives in datagrams that need no fragments", async () => {
  const addresses = Array.from(
    { length: 256 },
    (_, at) => `2001:db8:1111:2222:3333:4444:5555:${at}`,
  );
  const pool = new Pool(
    4,
    addresses.map((one) => target(one)),
  );
  for (const address of addresses) pool.down.add(address);
  await pool.start();
  expect(pool.hosts.get("h3")?.failing?.[NAME]).toHaveLength(256);
  expect(Math.max(...pool.sent.map(({ text }) => text.length))).toBeLessThan(1_100);
});

test("a deleted check restores its endpoints, and leaves no timer", async () => {
  const pool = await new Pool(4).start();
  pool.down.add(A);
  await pool.pass(10_000);
  for (const [name, host] of pool.hosts) host.apply({ host: { name } });
  await pool.pass(3_000);
  expect([pool.skipping(A), pool.clock.runNextTask()]).toEqual([[], false]);
});

test("malformed results count as none, and those beyond the limit are left out", () => {
  const many = JSON.stringify({ a: Array(257).fill("1:1") });
  for (const text of ["", "null", "[1]", '{"a":"1:1"}', '{"a":[1]}', '{"a":["\\u001b"]}', many])
    expect(parseResults(text).size).toBe(0);
  const results = parseResults('{"a":["1:1","2:2"],"b":[]}');
  expect(writeResults(results, 12)).toBe('{"b":[]}');
});

const C = "192.0.2.3";
const ALL = [A, B, C].map((address) => target(address));

test.each([1, 2, 9])(
  "among %d hosts, a new endpoint gets no traffic unless its first probe passes",
  async (count) => {
    const pool = await new Pool(count, [target(A)]).start();
    pool.down.add(B);
    pool.edit({ targets: ALL, probe: { ...pool.check.probe, successThreshold: 5 } });
    expect(pool.using(C)).toEqual([]);
    expect(await pool.usersOver(1_000, B)).toEqual([0]);
    expect([pool.using(A).length, pool.using(C).length]).toEqual([count, count]);
    expect(await pool.usersOver(2 * UNDECIDED_MS_MAX, B)).toEqual([0]);
  },
);

test("a new check takes no healthy endpoint out, however late its first results come", async () => {
  const pool = new Pool(5);
  pool.edit({ probe: { ...pool.check.probe, initialDelaySeconds: 3 } });
  pool.down.add(B);
  for (let at = 0; at < 5; at++) await pool.boot(`h${at}`);
  expect(await pool.usersOver(4_000, A)).toEqual([5]);
  expect(pool.using(B)).toEqual([]);
});

test("a restart of all agents takes no endpoint out, and admits none that joined meanwhile", async () => {
  const pool = await new Pool(5).start();
  const names = [...pool.hosts.keys()];
  for (const name of names) pool.kill(name);
  pool.down.add(C);
  pool.edit({ targets: ALL });
  for (const name of names) await pool.boot(name);
  expect(pool.using(C)).toEqual([]);
  expect(await pool.usersOver(10_000, A)).toEqual([5]);
});

test("with probers of the previous release, which list no passing address, all endpoints serve", async () => {
  const pool = new Pool(5);
  pool.tamper = (_, text) => text.replace(/,"passing:.*\]/, "");
  await pool.start();
  pool.edit({ targets: ALL });
  expect(pool.using(C)).toEqual(["h3", "h4"]);
  await pool.pass(1_000);
  expect(pool.using(C)).toHaveLength(5);
});

test("a new endpoint that no prober reports on is used after a minute", async () => {
  const pool = await new Pool(9).start();
  pool.isolated.add("h8");
  pool.edit({ targets: ALL }, ["h7", "h8"]);
  await pool.pass(UNDECIDED_MS_MAX - 1_000);
  expect(pool.using(C)).toEqual([]);
  await pool.pass(10_000);
  expect(pool.using(C)).toEqual(["h7", "h8"]);
});

test("a failed endpoint stays out on a host that learns of its removal after the probers", async () => {
  const pool = new Pool(4, ALL);
  pool.down.add(C);
  await pool.start();
  pool.edit({ targets: ALL.slice(0, 2) }, ["h0", "h1", "h2"]);
  pool.edit({ targets: ALL }, []);
  expect(await pool.usersOver(10_000, C)).toEqual([0]);
});

test("a hostile prober neither admits nor withholds a new endpoint", async () => {
  const pool = await new Pool(5, [target(A)]).start();
  pool.lie("h0", () => JSON.stringify({ [NAME]: [], [`passing:${NAME}`]: [`${B}:80`] }));
  pool.down.add(B);
  pool.edit({ targets: ALL });
  expect(await pool.usersOver(5_000, B)).toEqual([0]);
  expect([pool.using(A).length, pool.using(C).length]).toEqual([5, 5]);
});
