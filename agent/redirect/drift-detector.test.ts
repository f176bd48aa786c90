// Tests detecting and repairing changes that other programs make to the redirect rules and the
// guard.
import { expect, test } from "bun:test";
import type { Log } from "#agent/base/log.ts";
import type { NftObject } from "#agent/os/netlink/nft-socket.ts";
import { BACKENDS, planned } from "#test/netns/support/redirect-plan.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { DriftDetector } from "./drift-detector.ts";
import type { RedirectPlan } from "./plan/plan.ts";

const plan = {
  ...planned(BACKENDS[0]),
  backend: "iptables",
  families: ["ip"],
  chains: [{ name: "in", table: "nat", entry: undefined, rules: [] }],
} as unknown as RedirectPlan;

/**
 * Creates a fake kernel and a detector. `atStart` is the kernel's state when the detector starts.
 */
function world(
  atStart: { refused?: undefined; uses?: undefined; dormant?: string } = {},
  isApplied = true,
) {
  const events: string[] = [];
  const kernel = {
    refused: 0 as number | undefined,
    uses: 3 as number | undefined,
    /** Name of the dormant table. */
    dormant: "",
    /** Handle of the table nat. */
    handle: 1,
    /** Policy of the chain hook_in in the guard's copy. */
    policy: "accept",
    legacy: undefined as number | undefined,
    routes: 2,
    elements: 1,
    /** Elements that the kernel walked through to count them. */
    walked: 0,
    forgotten: 0,
    /** If undefined, the generation changes with `uses`. */
    generation: undefined as number | undefined,
    /** Number of chain reads. */
    chainReads: 0,
    isRemoved: false,
    /** Only a comparison finds this change. */
    isSetFlushed: false,
    /** Whether the agent was ready when the last repair began. */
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
          name === "unknown_flow"
            ? kernel.forgotten
            : table === "ironmesh_guard"
              ? kernel.refused
              : 0,
        ),
      chainState: ({ table, name }: NftObject) => {
        if (table.startsWith("ironmesh_guard"))
          return `${table} ${name}` === "ironmesh_guard_copy hook_in" ? kernel.policy : "accept";
        kernel.chainReads++;
        return `${table} ${name}` === "nat IRONMESH_IN" ? kernel.uses?.toString() : undefined;
      },
      tableState: ({ table }) => ({
        isDormant: table === kernel.dormant,
        handle: table === "nat" ? kernel.handle : 1,
      }),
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
    listLeftoverTables: () => [],
    isRemoved: () => kernel.isRemoved,
    remove: async () => {},
    restoreConntrack: async () => void events.push("reminded"),
    repair: async () => {
      kernel.wasReady = watch.isIntact;
      watch.stop();
      const { isSetFlushed } = kernel;
      kernel.isSetFlushed = false;
      const isPlanned = kernel.uses === 3 && kernel.routes === 2 && kernel.refused !== undefined;
      const isEntered = kernel.dormant === "" && kernel.policy === "accept";
      events.push(isPlanned && isEntered && !isSetFlushed ? "compared" : "repaired");
      kernel.dormant = "";
      kernel.policy = "accept";
      kernel.uses = 3;
      kernel.routes = 2;
      kernel.refused ??= 0;
      watch.start(plan, undefined, isSetFlushed);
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
  if (isApplied) watch.start(plan, undefined);
  else watch.scheduleRepair();
  return { kernel, seconds, watch };
}

test("rules that another program removed are restored once", async () => {
  const { kernel, seconds } = world();
  expect(await seconds(30)).toEqual([]);
  kernel.uses = undefined;
  expect(await seconds(5)).toEqual([
    "another program changed the redirect rules; restoring them ip nat IRONMESH_IN",
    "repaired",
    "compared", // The other program may have changed them again during the repair.
  ]);
});

test("a table that a saved firewall replaced is compared, although its rule counts are unchanged", async () => {
  const { kernel, seconds } = world();
  await seconds(2);
  Object.assign(kernel, { handle: 2, generation: 7 });
  expect(await seconds(1)).toContain("compared");
});

test("a dormant table and a changed base chain of the guard are restored, once", async () => {
  const changes = {
    "table ip nat": { dormant: "nat" },
    "table inet ironmesh_guard": { dormant: "ironmesh_guard" },
    "table inet ironmesh_guard_copy": { dormant: "ironmesh_guard_copy" },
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

test("chains are read after a kernel transaction, and periodically otherwise", async () => {
  const { kernel, seconds } = world();
  kernel.generation = 7;
  await seconds(2);
  kernel.chainReads = 0;
  await seconds(120);
  expect(kernel.chainReads).toBe(2);
  kernel.uses = undefined; // A change that the generation does not reflect.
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

test("polling a large ipset has a bounded cost, and its loss is still detected", async () => {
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

test("a change that the kernel reports is repaired at once, and the agent is not ready meanwhile", async () => {
  const { kernel, seconds, watch } = world();
  watch.checkNow(); // A change of other programs' rules, or of our own.
  expect(await seconds(0)).toEqual([]);
  kernel.routes = 1;
  expect(watch.isIntact).toBe(true);
  watch.checkNow();
  const text = "another program changed the redirect rules; restoring them routes";
  expect(await seconds(0)).toEqual([text, "repaired"]);
  expect([kernel.wasReady, watch.isIntact]).toEqual([false, true]);
});

test("repairs slow down if a program keeps removing the rules", async () => {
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
  expect(events.join()).toContain("keeps changing");
});

test.each(["rules", "set"])("each of many flushes of the %s is repaired at once", async (what) => {
  const { kernel, seconds, watch } = world();
  for (let i = 1; i <= 30; i++) {
    Object.assign(
      kernel,
      what === "set" ? { isSetFlushed: true, refused: i } : { uses: undefined },
    );
    watch.checkNow();
    expect(await seconds(0)).toContain("repaired");
    await seconds(2);
  }
});

test("a failed repair is retried soon, and less often while it keeps failing", async () => {
  const { seconds, watch } = world();
  watch.scheduleRepair();
  expect(await seconds(0.1)).toEqual(["compared"]);
  for (let i = 0; i < 20; i++) watch.scheduleRepair();
  expect([await seconds(4), await seconds(1)]).toEqual([[], ["compared"]]);
});

test("lost conntrack entries are restored as soon as the guard drops one of their packets", async () => {
  const { kernel, seconds, watch } = world();
  kernel.forgotten = 1;
  watch.checkNow();
  expect(await seconds(0)).toEqual(["reminded"]);
  expect(await seconds(3)).toEqual([]);
});

test("legacy iptables rules, which have no change events, are compared when their count changes", async () => {
  const { kernel, seconds } = world();
  kernel.legacy = 7;
  expect(await seconds(5)).toEqual(["compared"]);
});

test("the guard is recreated if its owner process died", async () => {
  const { kernel, seconds } = world();
  kernel.refused = undefined;
  const [description = "", ...then] = await seconds(5);
  expect([description.slice(0, 17), ...then]).toEqual([
    "the guard is gone",
    "repaired",
    "compared",
  ]);
});

test("a guard or chain lost between the first comparison and the first poll is recreated", async () => {
  for (const atStart of [{ refused: undefined }, { uses: undefined }, { dormant: "nat" }])
    expect(await world(atStart).seconds(5)).toEqual(["repaired", "compared"]);
});

test("rejected connections are logged with their callers, at most every ten seconds", async () => {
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

test("rules that the operator removed stay removed until the next version", async () => {
  const { kernel, seconds, watch } = world();
  kernel.isRemoved = true;
  kernel.uses = undefined;
  expect((await seconds(5)).map((line) => line.slice(0, 29))).toEqual([
    "`meshctl host redirect remove",
  ]);
  kernel.isRemoved = false;
  kernel.uses = 3;
  watch.start(plan, undefined);
  expect(await seconds(5)).toEqual(["the redirect is applied again", "compared"]);
});

test("a change between the last comparison and the first poll is detected", async () => {
  const { kernel, seconds, watch } = world();
  kernel.refused = undefined; // The guard's owner process died before the detector started.
  watch.start(plan, undefined, true);
  expect(await seconds(5)).toEqual(["repaired", "compared"]);
});

test("the agent's own endpoint changes cause no comparison, and hide no other program's change", async () => {
  const { kernel, seconds, watch } = world();
  const addEndpoint = (): Promise<string[]> => {
    watch.stop();
    kernel.elements++;
    watch.onEndpointsChanged(plan, undefined, { ip: 1, ip6: 0 });
    return seconds(0.1);
  };
  expect([...(await addEndpoint()), ...(await seconds(5))]).toEqual([]);
  kernel.elements = 0; // `ipset flush`, which the kernel does not report.
  expect(await addEndpoint()).toEqual(["compared"]);
  watch.start(plan, undefined, true);
  expect(await addEndpoint()).toEqual(["compared"]);
});

test("a failed first apply is retried, and not blamed on another program", async () => {
  const { seconds, watch } = world({ uses: undefined }, false);
  watch.checkNow();
  expect(await seconds(1)).toEqual(["repaired", "compared"]);
});
