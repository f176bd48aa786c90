import { expect, test } from "bun:test";
import { BACKENDS, planned } from "../../test/netns/support/redirect-plan.ts";
import { VirtualClock } from "../../test/support/base/virtual-clock.ts";
import type { Log } from "../base/log.ts";
import { DriftDetector, type NftObject } from "./drift-detector.ts";
import type { RedirectPlan } from "./plan/plan.ts";

const plan = {
  ...planned(BACKENDS[0]),
  ...{ backend: "iptables", families: ["ip"] },
  chains: [{ name: "in", table: "nat", entry: undefined, rules: [] }],
} as unknown as RedirectPlan;

/** `atStart`: the kernel when the watch begins. */
function world(atStart: { refused?: undefined; uses?: undefined; dormant?: string } = {}) {
  const events: string[] = [];
  const kernel = {
    refused: 0 as number | undefined,
    uses: 3 as number | undefined,
    /** A table's name. */
    dormant: "",
    /** Of the chain hook_in in the guard's copy. */
    policy: "accept",
    legacy: undefined as number | undefined,
    routes: 2,
    elements: 1,
    /** Elements that the kernel walked through to count them. */
    walked: 0,
    forgotten: 0,
    /** Undefined: it changes with `uses`. */
    generation: undefined as number | undefined,
    /** How often chains were asked for. */
    chainReads: 0,
    isRemoved: false,
    /** When the last repair began. */
    wasReady: true,
  };
  const note = (text: string, fields: object = {}): void =>
    void events.push([text, ...Object.values(fields)].join(" "));
  const countElements = (): number => {
    kernel.walked += kernel.elements;
    return kernel.elements;
  };
  const clock = new VirtualClock();
  const watch: DriftDetector = new DriftDetector({
    kernel: {
      packets: (counters) =>
        counters.map(({ table, name }) =>
          name === "forgotten" ? kernel.forgotten : table === "ironmesh_guard" ? kernel.refused : 0,
        ),
      chainState: ({ table, name }: NftObject) => {
        if (table.startsWith("ironmesh_guard"))
          return `${table} ${name}` === "ironmesh_guard_copy hook_in" ? kernel.policy : "accept";
        kernel.chainReads++;
        return `${table} ${name}` === "nat IRONMESH_IN" ? kernel.uses?.toString() : undefined;
      },
      isDormant: (table) => table === kernel.dormant,
      generation: () => kernel.generation ?? kernel.uses ?? 0,
      fingerprint: (_, ipsets) => () => {
        const counts = [kernel.generation ?? kernel.uses, kernel.refused, kernel.forgotten];
        return Bun.hash.crc32(`${[...counts, ...ipsets.map(countElements)]}`);
      },
      resetQuota: () => {},
      elementsOfIpset: countElements,
      legacyEntries: () => kernel.legacy,
      routes: () => [kernel.routes],
    },
    timers: clock,
    log: { error: note, warn: note, info: note } as unknown as Log,
    listRefused: async (seconds) => [`callers of ${seconds} s`],
    isRemoved: () => kernel.isRemoved,
    remove: async () => {},
    restoreConntrack: async () => void events.push("reminded"),
    repair: async () => {
      kernel.wasReady = watch.isIntact;
      watch.stop();
      const isPlanned = kernel.uses === 3 && kernel.routes === 2 && kernel.refused !== undefined;
      const isEntered = kernel.dormant === "" && kernel.policy === "accept";
      events.push(isPlanned && isEntered ? "compared" : "repaired");
      kernel.dormant = "";
      kernel.policy = "accept";
      kernel.uses = 3;
      kernel.routes = 2;
      kernel.refused ??= 0;
      watch.start(plan, undefined);
    },
  });
  const seconds = async (count: number): Promise<string[]> => {
    for (let i = 0; i < Math.max(count, 1); i++) {
      clock.pass(Math.min(count, 1) * 1_000);
      for (let tick = 0; tick < 5; tick++) await Promise.resolve();
    }
    return events.splice(0);
  };
  Object.assign(kernel, atStart);
  watch.start(plan, undefined);
  return { kernel, seconds, watch };
}

test("rules that another program took away are restored within a second, once", async () => {
  const { kernel, seconds } = world();
  expect(await seconds(30)).toEqual([]);
  kernel.uses = undefined;
  expect(await seconds(5)).toEqual([
    "another program changed the redirect rules; restoring them ip nat IRONMESH_IN",
    "repaired",
    "compared", // it may have changed them once more meanwhile
  ]);
});

test("a dormant table and a changed base chain of the guard are restored, once", async () => {
  const changes = {
    "flags of ironmesh": { dormant: "ironmesh" },
    "flags of ironmesh_guard": { dormant: "ironmesh_guard" },
    "flags of ironmesh_guard_copy": { dormant: "ironmesh_guard_copy" },
    "chains of ironmesh_guard_copy": { policy: "drop" },
  };
  for (const [description, change] of Object.entries(changes)) {
    const { kernel, seconds } = world();
    await seconds(2);
    Object.assign(kernel, change, { generation: 7 });
    expect(await seconds(5)).toEqual([
      `another program changed the redirect rules; restoring them ${description}`,
      "repaired",
      "compared",
    ]);
  }
});

test("chains are read where the kernel counted a transaction, and now and then anyway", async () => {
  const { kernel, seconds } = world();
  kernel.generation = 7;
  await seconds(2);
  kernel.chainReads = 0;
  await seconds(120);
  expect(kernel.chainReads).toBe(2);
  kernel.uses = undefined; // uncounted
  expect(await seconds(60)).toContain("repaired");
});

test("routes whose removal the kernel did not report are restored within five seconds", async () => {
  for (let phase = 0; phase < 5; phase++) {
    const { kernel, seconds } = world();
    await seconds(10 + phase);
    kernel.routes = 1;
    expect(await seconds(5)).toContain("repaired");
  }
});

test("a large ipset costs no more at rest than a small one, and its loss is still found", async () => {
  const { kernel, seconds, watch } = world();
  kernel.elements = 5_000;
  watch.start(plan, undefined);
  await seconds(2);
  kernel.walked = 0;
  expect(await seconds(40)).toEqual([]);
  expect(kernel.walked).toBe(40 * 500);
  kernel.elements = 0;
  expect((await seconds(10))[0]).toContain("another program changed the redirect rules");
});

test("without the guard a large ipset's loss is found within a second", async () => {
  const { kernel, seconds, watch } = world();
  kernel.elements = 5_000;
  kernel.refused = undefined;
  watch.start(plan, undefined);
  await seconds(2);
  kernel.elements = 0;
  expect((await seconds(1))[0]).toContain("another program changed the redirect rules");
});

test("a change that the kernel reports is repaired at once, and the agent is not ready meanwhile", async () => {
  const { kernel, seconds, watch } = world();
  watch.checkNow(); // a change of others' rules, or our own
  expect(await seconds(0)).toEqual([]);
  kernel.routes = 1;
  expect(watch.isIntact).toBe(true);
  watch.checkNow();
  const text = "another program changed the redirect rules; restoring them routes";
  expect(await seconds(0)).toEqual([text, "repaired"]);
  expect([kernel.wasReady, watch.isIntact]).toEqual([false, true]);
});

test("a program that removes the rules again and again is given in to every five seconds only", async () => {
  const { kernel, seconds, watch } = world();
  const events: string[] = [];
  for (let i = 0; i < 300; i++) {
    kernel.uses = undefined;
    watch.checkNow();
    events.push(...(await seconds(0.2)));
  }
  const repairs = events.filter((line) => line === "repaired").length;
  expect(repairs).toBeGreaterThan(15);
  expect(repairs).toBeLessThan(30);
  expect(events.join()).toContain("again and again");
});

test("connections that conntrack forgot are told to it as soon as the guard drops a packet of them", async () => {
  const { kernel, seconds, watch } = world();
  kernel.forgotten = 1;
  watch.checkNow();
  expect(await seconds(0)).toEqual(["reminded"]);
  expect(await seconds(3)).toEqual([]);
});

test("rules of legacy iptables, whose changes nobody reports, are compared when their number changes", async () => {
  const { kernel, seconds } = world();
  kernel.legacy = 7;
  expect(await seconds(5)).toEqual(["compared"]);
});

test("a guard whose holder died is made again", async () => {
  const { kernel, seconds } = world();
  kernel.refused = undefined;
  const [description = "", ...then] = await seconds(5);
  expect([description.slice(0, 17), ...then]).toEqual([
    "the guard is gone",
    "repaired",
    "compared",
  ]);
});

test("a guard or a chain that went between an agent's first comparison and its first look is made again", async () => {
  for (const atStart of [{ refused: undefined }, { uses: undefined }, { dormant: "ironmesh" }])
    expect(await world(atStart).seconds(5)).toEqual(["repaired", "compared"]);
});

test("refusals are told with their callers, and however many there are, at most every ten seconds", async () => {
  const { kernel, seconds, watch } = world();
  kernel.refused = 7;
  const text = "refused plaintext connections that were not redirected";
  expect(await seconds(1)).toEqual([`${text} 7 callers of 3601 s`, "compared"]);
  const later: string[] = [];
  for (let i = 0; i < 30; i++) {
    kernel.refused += 100;
    later.push(...(await seconds(1)));
  }
  expect(later.filter((line) => line.startsWith(text))).toHaveLength(2);
  expect(watch.refused).toBe(3_007);
});

test("rules that the operator took away stay away until the next version", async () => {
  const { kernel, seconds, watch } = world();
  kernel.isRemoved = true;
  kernel.uses = undefined;
  expect((await seconds(5)).map((line) => line.slice(0, 24))).toEqual(["`meshctl redirect remove"]);
  kernel.isRemoved = false;
  kernel.uses = 3;
  watch.start(plan, undefined);
  expect(await seconds(5)).toEqual(["the redirect is applied again", "compared"]);
});

test("a change between the last comparison and the first look is found", async () => {
  const { kernel, seconds, watch } = world();
  kernel.refused = undefined; // its holder died before the watch began
  watch.start(plan, undefined, true);
  expect(await seconds(5)).toEqual(["repaired", "compared"]);
});

test("the agent's own changes of endpoints cause no comparison, and hide no other program's change", async () => {
  const { kernel, seconds, watch } = world();
  const addEndpoint = (): Promise<string[]> => {
    watch.stop();
    kernel.elements++;
    watch.onEndpointsChanged(plan, undefined, { ip: 1, ip6: 0 });
    return seconds(0.1);
  };
  expect([...(await addEndpoint()), ...(await seconds(5))]).toEqual([]);
  kernel.elements = 0; // `ipset flush`, which the kernel does not report
  expect(await addEndpoint()).toEqual(["compared"]);
  watch.start(plan, undefined, true);
  expect(await addEndpoint()).toEqual(["compared"]);
});
