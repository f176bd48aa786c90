// Tests the quota protocol with the product's hosts and servers on a simulated network.
import { expect, test } from "bun:test";
import { OVERFLOW_KEY, type Verdict } from "#agent/quota/messages.ts";
import { SHAPES } from "#test/support/quota/load.ts";
import { GREEDY, simulate } from "#test/support/quota/scenarios.ts";
import { type SimulatedHost, SimulatedQuotas } from "#test/support/quota/simulated-quotas.ts";

const monthly = (burst: number) => ({ burst, tokensPerMs: burst / (30 * 86_400_000) });

async function granted(
  mesh: SimulatedQuotas,
  host: SimulatedHost,
  keys: readonly string[],
): Promise<number> {
  const verdicts: Verdict[] = [];
  for (const key of keys) host.request((verdict) => verdicts.push(verdict), key);
  await mesh.pass(1_100);
  if (verdicts.length < keys.length) await mesh.pass(mesh.timeoutMs);
  expect(verdicts).toHaveLength(keys.length);
  return verdicts.filter((one) => one === "granted").length;
}
const times = (count: number, key = "a"): string[] => Array(count).fill(key);

test.each([...SHAPES])(
  "200 hosts under %s overload admit what one bucket admits, evenly",
  async (shape) => {
    const { tally } = await simulate({
      hosts: 200,
      limit: 10_000,
      offered: 30_000,
      shape,
      seconds: 12,
    });
    expect(tally.excess).toBe(0);
    expect(tally.ofIdeal).toBeGreaterThan(0.97);
    expect(tally.worstSecond).toBeLessThan(1.05);
  },
);

test("below the limit, every request is admitted and few wait", async () => {
  const { tally } = await simulate({
    hosts: 200,
    limit: 11_000,
    offered: 10_000,
    shape: "even",
    seconds: 10,
  });
  expect(tally.admitted).toBe(tally.offered);
  expect(tally.waited / tally.offered).toBeLessThan(0.01);
});

test.each(["killed", "cut_off", "frozen"] as const)(
  "a leader that is %s is replaced within the bound",
  async (fault) => {
    const { tally } = await simulate({
      hosts: 10,
      limit: 500,
      offered: 1_500,
      shape: "even",
      seconds: 15,
      fault,
    });
    expect(tally.excess).toBe(0);
    expect(tally.ofIdeal).toBeGreaterThan(0.8);
  },
);

test.each([2, 150])(
  "hosts %i ms away get their fair share beside a hoarder",
  async (roundTripMs) => {
    const { worstShare } = await simulate({
      hosts: 5,
      limit: 1_000,
      offered: 2_000,
      shape: "skewed",
      seconds: 12,
      roundTripMs,
      hasHoarder: true,
    });
    expect(worstShare).toBeGreaterThan(0.98);
  },
);

test.each([
  [1, 40],
  [3, 40],
  [1, 50_000],
  [3, 50_000],
])("%i servers that keep crashing never exceed a budget of %i", async (servers, burst) => {
  const mesh = new SimulatedQuotas({ servers, seed: burst }).setRate(monthly(burst));
  const hosts = ["a", "b", "c"].map((name) => mesh.addHost(name));
  let [admitted, due] = [0, 0];
  for (let crashes = 0; crashes < 8; crashes++) {
    await mesh.pass(3_000 + 1_000 * mesh.random.unit(), (ms) => {
      for (due += burst / 8_000; due >= 1; due--)
        hosts[ms % 3]?.request((verdict) => {
          admitted += Number(verdict === "granted");
        });
    });
    const index = mesh.nodes.findIndex((node) => node === mesh.leader);
    mesh.kill();
    mesh.start(index);
  }
  expect(admitted).toBeLessThanOrEqual(burst);
  expect(admitted).toBeGreaterThan(0.95 * burst);
});

test("the use of many keys survives the compaction of the log and a crash", async () => {
  const mesh = new SimulatedQuotas({ servers: 1 }).setRate(monthly(2));
  const host = mesh.addHost("a", 4_096);
  const keys = Array.from({ length: 1_000 }, (_, i) => `key-${i}`);
  await mesh.pass(keys.length, (i) => host.request(() => {}, keys[i]));
  await mesh.pass(100);
  expect((await mesh.store.readSegments()).size).toBeLessThanOrEqual(16);
  mesh.kill();
  mesh.start(0);
  expect([await granted(mesh, host, keys), await granted(mesh, host, keys)]).toEqual([1_000, 0]);
});

test("a limit keeps its use when it is edited, or deleted and applied again", async () => {
  const mesh = new SimulatedQuotas().setRate(monthly(10));
  const host = mesh.addHost("a");
  expect(await granted(mesh, host, times(6))).toBe(6);
  mesh.limits = new Map();
  await mesh.pass(6_000);
  mesh.setRate(monthly(20));
  expect(await granted(mesh, host, times(30))).toBe(14);
});

test("a store that fails grants nothing of a long budget, and loses nothing of it", async () => {
  const mesh = new SimulatedQuotas({ servers: 1 }).setRate(monthly(10));
  const host = mesh.addHost("a");
  await mesh.pass(100);
  Object.assign(mesh.nodes[0] ?? {}, { state: "cut_off" });
  expect(await granted(mesh, host, times(5))).toBe(0);
  Object.assign(mesh.nodes[0] ?? {}, { state: "up" });
  await mesh.pass(1_000);
  expect(await granted(mesh, host, times(20))).toBe(10);
});

test("a client that invents keys gets a bounded number of buckets and token requests", async () => {
  const mesh = new SimulatedQuotas().setRate(monthly(5));
  const host = mesh.addHost("a", 256);
  let requests = 0;
  mesh.onSent = (text) => {
    requests += JSON.parse(text).length;
  };
  await mesh.pass(2_000, (ms) => {
    for (let i = 0; i < 10; i++) host.request(() => {}, `${ms}-${i}`, "attacker");
  });
  const keys = [...(mesh.leader?.server.ledger?.buckets() ?? [])].map(({ key }) => key);
  expect(keys).toContain(OVERFLOW_KEY);
  expect(Math.max(keys.length, requests)).toBeLessThan(140);
  expect(await granted(mesh, host, times(9))).toBe(5);
});

test("a hostile host cannot use another's limit, mint tokens, or flood the server", async () => {
  const mesh = new SimulatedQuotas().setRate(monthly(10));
  const host = mesh.addHost("a");
  expect(await granted(mesh, host, times(4, ""))).toBe(4);
  const closed: string[] = [];
  const send = (...lists: unknown[]): void => {
    const peer = mesh.leader?.server.accept("liar", {
      send() {},
      close: (why) => closed.push(why),
    });
    for (const list of lists) peer?.onText(JSON.stringify(list));
  };
  send([GREEDY]);
  mesh.selected.add("liar");
  send([{ ...GREEDY, needed: 0, prefetch: 0, returned: 1e9 }]);
  for (const bad of [[{ ...GREEDY, needed: -5 }], [{ ...GREEDY, key: "\x1b[2J" }], [null], "", {}])
    send(bad);
  send(...Array(20_001).fill([]));
  expect(closed).toEqual([...times(5, "malformed token request"), "too many token requests"]);
  expect(await granted(mesh, host, times(20, ""))).toBe(6);
});

/** Sends requests evenly through the hosts, and returns the number of each verdict. */
async function offer(
  mesh: SimulatedQuotas,
  hosts: readonly SimulatedHost[],
  perSecond: number,
  seconds: number,
  key = "",
) {
  const counts = { granted: 0, denied: 0, unavailable: 0 };
  let sent = 0;
  await mesh.pass(seconds * 1_000, (ms) => {
    while (sent < ((ms + 1) * perSecond) / 1_000)
      hosts[sent++ % hosts.length]?.request((verdict) => counts[verdict]++, key);
  });
  while (counts.granted + counts.denied + counts.unavailable < sent) await mesh.pass(10);
  return counts;
}
const all = (count: number) => ({ granted: count, denied: 0, unavailable: 0 });
const threeHosts = (mesh: SimulatedQuotas) => ["a", "b", "c"].map((name) => mesh.addHost(name));

test.each([
  ["", 100, 5],
  ["a", 100, 5],
  ["a", 0.1, 30],
  ["", 10, 0],
])(
  "key '%s' of a large budget serves %d requests a second for ten minutes without a server",
  async (key, perSecond, secondsBefore) => {
    const mesh = new SimulatedQuotas({ servers: 1 }).setRate(monthly(1_000_000), key !== "");
    const hosts = threeHosts(mesh);
    await mesh.pass(1_000);
    await offer(mesh, hosts, perSecond, secondsBefore, key);
    mesh.kill();
    expect(await offer(mesh, hosts, perSecond, 600, key)).toEqual(all(600 * perSecond));
  },
);

test("a lease follows a rise of the demand within seconds", async () => {
  const mesh = new SimulatedQuotas({ servers: 1 }).setRate(monthly(1_000_000));
  const hosts = threeHosts(mesh);
  await offer(mesh, hosts, 3, 60);
  await offer(mesh, hosts, 100, 10);
  mesh.kill();
  expect(await offer(mesh, hosts, 100, 600)).toEqual(all(60_000));
});

test("a long outage admits only the leases, and the budget holds across it", async () => {
  const mesh = new SimulatedQuotas({ servers: 1 }).setRate(monthly(10_000), false);
  const hosts = threeHosts(mesh);
  await offer(mesh, hosts, 100, 10);
  mesh.kill();
  const during = await offer(mesh, hosts, 100, 60);
  expect(during.granted).toBeWithin(1_000, 2_000);
  mesh.start(0);
  const after = await offer(mesh, hosts, 500, 30);
  expect(1_000 + during.granted + after.granted).toBeWithin(9_995, 10_001);
});

test.each(["are idle", "stop"])("hosts that %s return an earlier leader's leases", async (how) => {
  const mesh = new SimulatedQuotas({ servers: 1 }).setRate(monthly(10_000));
  const hosts = threeHosts(mesh);
  await offer(mesh, hosts, 100, 10);
  for (let crashes = 0; crashes < 2; crashes++) {
    mesh.kill();
    mesh.start(0);
    await mesh.pass(500);
    if (how === "stop") for (const host of hosts) host.endLeases();
    await mesh.pass(2_000);
  }
  const rest = await offer(mesh, [mesh.addHost("d")], 500, 40);
  expect(rest.granted).toBeWithin(8_995, 9_001);
});

for (const [burst, perSeconds, perSecond] of [
  [10, 1, 2],
  [1_000, 1, 300],
  [10, 10, 0.2],
  [600, 60, 3],
  [100, 86_400, 1],
] as const)
  test.each(["restarted", "killed", "cut_off", "frozen"] as const)(
    `a leader that is %s costs no request well below a limit of ${burst} in ${perSeconds} s`,
    async (fault) => {
      const mesh = new SimulatedQuotas({ servers: fault === "restarted" ? 1 : 3 });
      const hosts = threeHosts(mesh.setRate({ burst, tokensPerMs: burst / perSeconds / 1_000 }));
      mesh.clock.after(4_000, () => {
        if (fault === "restarted" || fault === "killed") mesh.kill();
        else Object.assign(mesh.leader ?? {}, { state: fault });
      });
      if (fault === "restarted") mesh.clock.after(9_000, () => mesh.start(0));
      expect(await offer(mesh, hosts, perSecond, 30)).toEqual(all(30 * perSecond));
    },
  );
