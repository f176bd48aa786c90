// Scheduling, memory budgets and restarts, in virtual time.

import { expect, test } from "bun:test";
import { SLICE_MS } from "#agent/base/scheduler.ts";
import { MIB, PLUGIN_LIMITS } from "#agent/contracts/filters/plugin-limits.ts";
import type { Plugin } from "#agent/plugin/plugin.ts";
import { CpuMeter } from "#agent/plugin/sandbox/cpu-meter.ts";
import { Exchange, Harness, turnsUntil } from "#test/support/plugins/harness.ts";
import {
  call,
  headersModule,
  hostCall,
  onHeaders,
  pluginModule,
} from "#test/support/plugins/wat.ts";

const virtual = (limits = PLUGIN_LIMITS) => new Harness(limits, "virtual");
const preempting = (limits = PLUGIN_LIMITS) => new Harness(limits, "virtual", SLICE_MS);
const BURNER = `${hostCall("get_property", 4)} (data (i32.const 16) "burn")`;
const burn = (ms: number): string => `(drop ${call("get_property", 16, 4, 0, 4)})`.repeat(ms * 10);
const costing = (ms: number) => pluginModule(BURNER + onHeaders(burn(ms)));
const outcome = async (plugin: Plugin, headers = {}) =>
  (await new Exchange(plugin, headers).outcome())?.reason ?? "ok";
const share = (harness: Harness, sinceMs: number) =>
  harness.deps.threadCpuMs() / (harness.clock.nowMs() - sinceMs);

test("the meter does not count waits for a core", () => {
  const harness = virtual();
  const meter = new CpuMeter(harness.deps, () => {});
  meter.begin();
  for (let slice = 0; slice < 10; slice++) {
    harness.burn(1);
    meter.refuel(-1);
    harness.clock.stall(50);
  }
  expect(meter.end()).toBe(10);
});

test("a short callback does not read the CPU clock", () => {
  const { clock } = virtual();
  let reads = 0;
  const meter = new CpuMeter({ clock, threadCpuMs: () => reads++ }, () => {});
  meter.begin();
  clock.stall(0.125);
  meter.refuel(-1);
  expect([meter.end(), reads]).toEqual([0.125, 0]);
});

const ENDLESS = `(loop ${burn(0.1)} (br 0))`;

test.each([
  ["an endless callback", onHeaders(ENDLESS)],
  ["an endless start", `(func (export "_start") ${ENDLESS})`],
  ["a long queue", onHeaders(burn(1.5))],
])("%s uses about one time slice in each iteration of the event loop", async (_, fields) => {
  const harness = preempting({ ...PLUGIN_LIMITS, callbackCpuMs: 100, startCpuMs: 100 });
  const plugin = await harness.wasm(await pluginModule(BURNER + fields));
  const exchanges = Array.from({ length: 60 }, () => new Exchange(plugin));
  const steps: number[] = [];
  let beforeMs = 0;
  for (; beforeMs < 80; await turnsUntil()) {
    steps.push(harness.deps.threadCpuMs() - beforeMs);
    beforeMs = harness.deps.threadCpuMs();
  }
  expect(Math.max(...steps)).toBeLessThan(2 * SLICE_MS + 1);
  await exchanges.at(-1)?.outcome();
});

test("a request that is queued before the module's exports are known does not skip its callback", async () => {
  const plugin = await preempting().wasm(
    await pluginModule(`${BURNER} (func $f ${burn(9)}) (start $f) ${onHeaders("unreachable")}`),
  );
  expect(await Promise.all([outcome(plugin), outcome(plugin)])).toEqual(["trap", "trap"]);
});

test("an expensive plug-in serves a burst of requests late, and fails none", async () => {
  const plugin = await preempting().wasm(await costing(30));
  const outcomes = await Promise.all(Array.from({ length: 40 }, () => outcome(plugin)));
  expect([...new Set(outcomes)]).toEqual(["ok"]);
});

test("namespaces, and the workloads of each, get equal shares, and a cheap plug-in does not wait", async () => {
  const harness = preempting({ ...PLUGIN_LIMITS, callbackCpuMs: 500 });
  const endless = await pluginModule(BURNER + onHeaders(ENDLESS));
  const cheap = await harness.wasm(await costing(0.1));
  await outcome(cheap);
  const names = ["shop/a/1", "shop/a/2", "shop/b/1", "bank/c/1"];
  const plugins: Plugin[] = [];
  for (const plugin of names) {
    const [namespace = "", name = ""] = plugin.split("/");
    harness.workload = { namespace, name };
    plugins.push(await harness.wasm(endless, {}, plugin));
    harness.clock.pass(1); // starts it in this workload
  }
  const ended = Promise.all(plugins.map((plugin) => outcome(plugin)));
  await turnsUntil(() => harness.deps.threadCpuMs() > 800);
  expect(names.map((name) => Math.round(harness.runtime.usage(name).cpuMs / 100))).toEqual([
    1, 1, 2, 4,
  ]);
  expect(new Exchange(cheap).request.action).toBe("continue");
  await ended;
});

test("an endless allocator, which cannot be preempted, ends before the thread counts as stalled", async () => {
  const harness = preempting();
  const plugin = await harness.wasm(
    await pluginModule(`${hostCall("get_header_map_pairs", 3)} ${BURNER}
    (func (export "proxy_on_memory_allocate") (param i32) (result i32) ${ENDLESS} unreachable)
    ${onHeaders(`(drop ${call("get_header_map_pairs", 0, 0, 4)})`)}`),
  );
  expect(await outcome(plugin)).toBe("cpu_limit");
  expect(harness.deps.threadCpuMs()).toBeLessThan(600);
});

test("traps between successful requests restart a plug-in at a bounded rate", async () => {
  const harness = virtual();
  const plugin = await harness.wasm(await headersModule());
  for (let i = 0; i < 200; i++) await outcome(plugin, i % 2 === 0 ? {} : { "x-trap": "" });
  const traps = harness.metrics.get("ironmesh_plugin_failures_total shop/test trap");
  expect(traps).toBeGreaterThanOrEqual(40);
  expect(traps).toBeLessThan(60);
});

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
  expect(await outcome(plugin)).toBe("ok");
  plugin.release();
  const usedMs = harness.deps.threadCpuMs();
  harness.clock.pass(5_000);
  expect(harness.deps.threadCpuMs()).toBe(usedMs);
});

test("a trap fails the instance's unfinished streams, and the next request gets a new instance", async () => {
  const plugin = await virtual().wasm(await headersModule());
  const [waiting, finished] = [
    new Exchange(plugin),
    new Exchange(plugin).sendHeaders("response", {}),
  ];
  expect(await outcome(plugin, { "x-trap": "" })).toBe("trap");
  expect([waiting.close().failure?.reason, finished.close().failure]).toEqual(["trap", undefined]);
  expect(await outcome(plugin)).toBe("ok");
});

test("a plug-in that keeps failing is suspended with backoff, until a request completes", async () => {
  const harness = virtual();
  const plugin = await harness.wasm(await headersModule());
  for (let i = 0; i < 600; i++, harness.clock.pass(100)) await outcome(plugin, { "x-trap": "" });
  expect(harness.metrics.get("ironmesh_plugin_failures_total shop/test trap")).toBeLessThan(22);
  harness.clock.pass(10_000);
  expect([
    await outcome(plugin),
    await outcome(plugin, { "x-trap": "" }),
    await outcome(plugin),
  ]).toEqual(["ok", "trap", "ok"]);
});

test("a client that makes a working plug-in fail suspends it for at most a second afterwards", async () => {
  const harness = virtual();
  const plugin = await harness.wasm(await headersModule());
  await outcome(plugin);
  for (let i = 0; i < 20; i++, harness.clock.pass(1_000))
    expect(await outcome(plugin, { "x-trap": "" })).toBe("trap");
  expect(await outcome(plugin)).toBe("ok");
});

test("plug-ins share their namespace's memory, which a release frees after the last stream", async () => {
  const harness = virtual({
    ...PLUGIN_LIMITS,
    namespaceMemoryBytes: 0.2 * MIB,
  });
  const bytes = await headersModule();
  const first = await harness.wasm(bytes, {}, "shop/first");
  const second = await harness.wasm(bytes, {}, "shop/second");
  const open = new Exchange(first);
  first.release();
  expect(await outcome(second)).toBe("memory_limit");
  expect(await outcome(await harness.wasm(bytes, {}, "bank/other"))).toBe("ok");
  expect(open.sendHeaders("response", {}).close().response.header("x-plugin-response")).toBe("1");
  harness.clock.pass(200);
  expect(await outcome(second)).toBe("ok");
});
