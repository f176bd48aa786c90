// Deadlines, budgets and restarts, in virtual time.
import { expect, test } from "bun:test";
import { MIB, PLUGIN_LIMITS } from "#agent/plugin/limits.ts";
import type { Plugin } from "#agent/plugin/plugin.ts";
import { CpuMeter } from "#agent/plugin/sandbox/cpu-meter.ts";
import { Exchange, Harness } from "#test/support/plugins/harness.ts";
import {
  call,
  headersModule,
  hostCall,
  onHeaders,
  pluginModule,
} from "#test/support/plugins/wat.ts";

const virtual = (limits = PLUGIN_LIMITS) => new Harness(limits, "virtual");
const BURNER = `${hostCall("get_property", 4)} (data (i32.const 16) "burn")`;
const burn = (ms: number): string => `(drop ${call("get_property", 16, 4, 0, 4)})`.repeat(ms * 10);
const costing = (ms: number) => pluginModule(BURNER + onHeaders(burn(ms)));
const outcome = (plugin: Plugin, headers = {}) =>
  new Exchange(plugin, headers).close().failure?.reason ?? "ok";
const share = (harness: Harness, sinceMs: number) =>
  harness.deps.threadCpuMs() / (harness.clock.nowMs() - sinceMs);

/** Returns the CPU time at which the deadline fires, if `step` runs between two slices of fuel. */
function deadlineOf(step: (harness: Harness, slice: number) => void): number {
  const harness = virtual();
  const meter = new CpuMeter(harness.deps);
  meter.begin(10);
  expect(() => {
    for (let slice = 0; slice < 10_000; slice++) {
      step(harness, slice);
      meter.refuel(-1);
    }
  }).toThrow("exceeded 10 ms");
  return Math.round(harness.deps.threadCpuMs());
}

test("the deadline counts neither waits for a core nor one pause of the engine", () => {
  expect(deadlineOf((harness) => harness.burn(0.01))).toBe(10);
  expect(
    deadlineOf((harness, slice) =>
      slice % 100 === 99 ? harness.clock.stall(50) : harness.burn(0.01),
    ),
  ).toBe(10);
  expect(deadlineOf((harness, slice) => harness.burn(slice === 500 ? 80 : 0.01))).toBe(90);
  expect(deadlineOf((harness) => harness.burn(2))).toBe(54);
});

test("a short callback does not read the CPU clock", () => {
  const { clock } = virtual();
  let reads = 0;
  const meter = new CpuMeter({ clock, threadCpuMs: () => reads++ });
  meter.begin(10);
  clock.stall(0.125);
  meter.refuel(-1);
  expect([meter.end(), reads]).toEqual([0.125, 0]);
});

test("a cheap plug-in is never suspended, even if it fills the thread", async () => {
  const plugin = await virtual().wasm(await costing(0.2));
  expect([...new Set(Array.from({ length: 5_000 }, () => outcome(plugin)))]).toEqual(["ok"]);
});

test("a plug-in that takes 9 ms for each request gets its share, and recovers when the load ends", async () => {
  const harness = virtual();
  const startMs = harness.clock.nowMs();
  const plugin = await harness.wasm(await costing(9));
  for (let i = 0; i < 2_000; i++, harness.clock.pass(5)) outcome(plugin);
  expect(share(harness, startMs)).toBeGreaterThan(0.2);
  expect(share(harness, startMs)).toBeLessThan(0.24);
  harness.clock.pass(50);
  expect(outcome(plugin)).toBe("ok");
});

test("expensive plug-ins share their namespace's budget, and their neighbours lose no request", async () => {
  const harness = virtual();
  const startMs = harness.clock.nowMs();
  const bytes = await costing(9);
  const hogs = await Promise.all(
    [1, 2, 3, 4, 5].map((n) => harness.wasm(bytes, {}, `shop/hog${n}`)),
  );
  const cheap = await harness.wasm(await costing(0.1), {}, "shop/cheap");
  const other = await harness.wasm(await costing(0.5), {}, "bank/other");
  const outcomes = new Set<string>();
  for (let i = 0; i < 400; i++, harness.clock.pass(20)) {
    for (const hog of hogs) outcome(hog);
    // The first request of each comes while the namespace's budget is empty.
    if (i > 200) outcomes.add(outcome(cheap)).add(outcome(other));
  }
  expect([...outcomes]).toEqual(["ok"]);
  expect(share(harness, startMs)).toBeLessThan(0.5);
});

test.each(["workload", "namespace"])(
  "clients that overload mesh-wide plug-ins in one %s affect no other",
  async (scope) => {
    const names = scope === "workload" ? ["a", "a", "a"] : ["a", "b", "c"];
    const other = scope === "workload" ? "shop" : "bank";
    const harness = virtual();
    const load = async (namespace: string, name: string, ms: number) => {
      harness.workload = { namespace, name };
      return harness.wasm(await costing(ms), {}, "istio-system/check");
    };
    const overloaded: Plugin[] = [];
    for (const name of names) overloaded.push(await load("shop", name, 9));
    const neighbour = await load(other, "neighbour", 1);
    const outcomes = new Set<string>();
    for (let i = 0; i < 400; i++, harness.clock.pass(20)) {
      for (const plugin of overloaded) outcome(plugin);
      outcomes.add(outcome(neighbour));
    }
    expect([...outcomes]).toEqual(["ok"]);
  },
);

test("expensive ticks are delayed to a twentieth of the thread, and end with the plug-in", async () => {
  const harness = virtual();
  const startMs = harness.clock.nowMs();
  const plugin = await harness.wasm(
    await pluginModule(`${hostCall("set_tick_period_milliseconds", 1)} ${BURNER}
    (func (export "_start") (drop ${call("set_tick_period_milliseconds", 1)}))
    (func (export "proxy_on_tick") (param i32) ${burn(9)})`),
  );
  harness.clock.pass(5_000);
  expect(Math.round(share(harness, startMs) * 100)).toBe(5);
  expect(outcome(plugin)).toBe("ok");
  plugin.release();
  const usedMs = harness.deps.threadCpuMs();
  harness.clock.pass(5_000);
  expect(harness.deps.threadCpuMs()).toBe(usedMs);
});

test("streams that are already open cannot overdraw the budget without limit", async () => {
  const harness = virtual();
  const plugin = await harness.wasm(await pluginModule(BURNER + onHeaders(burn(9), "response")));
  const open = Array.from({ length: 500 }, () => new Exchange(plugin));
  for (const exchange of open) exchange.sendHeaders("response", {}).close();
  expect(open.at(-1)?.failure?.reason).toBe("suspended");
  expect(harness.deps.threadCpuMs()).toBeLessThan(900);
});

test("a cheap plug-in survives a burst of responses to many open requests", async () => {
  const plugin = await virtual().wasm(
    await pluginModule(BURNER + onHeaders(burn(0.2), "response")),
  );
  const open = Array.from({ length: 5_000 }, () => new Exchange(plugin));
  expect(open.filter((one) => one.sendHeaders("response", {}).close().failure)).toHaveLength(0);
});

test("a trap fails the instance's unfinished streams, and the next request gets a new instance", async () => {
  const plugin = await virtual().wasm(await headersModule());
  const [waiting, finished] = [
    new Exchange(plugin),
    new Exchange(plugin).sendHeaders("response", {}),
  ];
  expect(outcome(plugin, { "x-trap": "" })).toBe("trap");
  expect([waiting.close().failure?.reason, finished.close().failure]).toEqual(["trap", undefined]);
  expect(outcome(plugin)).toBe("ok");
});

test("a plug-in that keeps failing is suspended with backoff, until a request completes", async () => {
  const harness = virtual();
  const plugin = await harness.wasm(await headersModule());
  for (let i = 0; i < 600; i++, harness.clock.pass(100)) outcome(plugin, { "x-trap": "" });
  expect(harness.metrics.get("ironmesh_plugin_failures_total shop/test trap")).toBeLessThan(22);
  harness.clock.pass(10_000);
  expect([outcome(plugin), outcome(plugin, { "x-trap": "" }), outcome(plugin)]).toEqual([
    "ok",
    "trap",
    "ok",
  ]);
});

test("a client that makes a working plug-in fail suspends it for at most a second afterwards", async () => {
  const harness = virtual();
  const plugin = await harness.wasm(await headersModule());
  outcome(plugin);
  for (let i = 0; i < 20; i++, harness.clock.pass(1_000))
    expect(outcome(plugin, { "x-trap": "" })).toBe("trap");
  expect(outcome(plugin)).toBe("ok");
});

test("plug-ins share their namespace's memory, which a release frees after the last stream", async () => {
  const harness = virtual({
    ...PLUGIN_LIMITS,
    namespace: { ...PLUGIN_LIMITS.namespace, memoryBytes: 0.2 * MIB },
  });
  const bytes = await headersModule();
  const first = await harness.wasm(bytes, {}, "shop/first");
  const second = await harness.wasm(bytes, {}, "shop/second");
  const open = new Exchange(first);
  first.release();
  expect(outcome(second)).toBe("memory_limit");
  expect(outcome(await harness.wasm(bytes, {}, "bank/other"))).toBe("ok");
  expect(open.sendHeaders("response", {}).close().response.header("x-plugin-response")).toBe("1");
  harness.clock.pass(200);
  expect(outcome(second)).toBe("ok");
});
