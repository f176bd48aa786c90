// Hostile modules and scripts against the sandbox, with the real clocks.

import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { SLICE_MS } from "#agent/base/scheduler.ts";
import { MIB, PLUGIN_LIMITS } from "#agent/contracts/filters/plugin-limits.ts";
import { systemTimers } from "#agent/os/sys/clock.ts";
import { prepareModule } from "#agent/plugin/sandbox/module.ts";
import { Exchange, Harness, NO_CPU_LIMITS } from "#test/support/plugins/harness.ts";
import { assemble, call, hostCall, onHeaders, pluginModule } from "#test/support/plugins/wat.ts";

const forever = (code: string): string => `(loop ${code} (br 0))`;
const repeat = (name: string, ...args: (number | string)[]): string =>
  `${hostCall(name, args.length)} ${onHeaders(forever(`(drop ${call(name, ...args)})`))}`;
const limitsFor = (reason: string) => ({
  ...NO_CPU_LIMITS,
  ...(reason === "cpu_limit" ? { callbackCpuMs: 50 } : { memoryBytes: 2 * MIB }),
});
const NEXT_KEY =
  "(block (result i32) (i32.store (i32.const 0) (i32.add (i32.load (i32.const 0)) (i32.const 1))) (i32.const 0))";

const MODULES: Record<string, Record<string, string>> = {
  cpu_limit: {
    "an endless loop": onHeaders(forever("")),
    "endless tail calls": `(func $f (return_call $f)) ${onHeaders("(call $f)")}`,
    "exponential recursion": `(func $f (param i32) (if (local.get 0) (then
      ${call("f", "(i32.sub (local.get 0) (i32.const 1))").repeat(2)}))) ${onHeaders(call("f", 60))}`,
    "bulk memory operations": onHeaders(
      `(drop (memory.grow (i32.const 200))) ${forever("(memory.fill (i32.const 0) (i32.const 1) (i32.const 13000000))")}`,
    ),
    "bulk table operations": `(table 90000 funcref) ${onHeaders(forever("(table.fill 0 (i32.const 0) (ref.null func) (i32.const 90000))"))}`,
    "endless host calls": repeat("get_header_map_value", 0, 0, 100_000, 0, 4),
  },
  memory_limit: {
    "endless growth": onHeaders(
      "(loop (br_if 0 (i32.ge_s (memory.grow (i32.const 1)) (i32.const 0)))) unreachable",
    ),
    "endless shared data": repeat("set_shared_data", NEXT_KEY, 4, 0, 0, 0),
    "endless properties": repeat("set_property", NEXT_KEY, 4, 0, 1_000),
    "endless local replies": repeat("send_local_response", 200, 0, 0, 0, 100_000, 0, 0, -1),
    "endless HTTP calls": `${repeat("http_call", 16, 4, 0, 0, 0, 100_000, 0, 0, 0, 0)} (data (i32.const 16) "auth")`,
    "an endless queue": `${hostCall("register_shared_queue", 3)} ${repeat("enqueue_shared_queue", `(i32.eqz ${call("register_shared_queue", 8, 1, 0)})`, 0, 0)}`,
  },
  trap: {
    "endless recursion": `(func $f (call $f)) ${onHeaders("(call $f)")}`,
    "a pointer beyond its memory": repeat("log", 2, 131_070, 4),
    "a negative pointer": repeat("log", 2, -4, 4),
    "a negative length": repeat("log", 2, 4, -1),
    "a bad result pointer": repeat("get_header_map_pairs", 0, -1, 0),
    "an import with a wrong type": repeat("add_header_map_value", 0),
  },
};
for (const [reason, modules] of Object.entries(MODULES))
  test.each(Object.keys(modules))(`a module with %s ends with ${reason}`, async (name) => {
    const harness = new Harness(limitsFor(reason), "real", SLICE_MS);
    const plugin = await harness.wasm(await pluginModule(modules[name] as string));
    expect(await new Exchange(plugin).outcome()).toMatchObject({ reason });
    expect(harness.metrics.get(`ironmesh_plugin_failures_total shop/test ${reason}`)).toBe(1);
    expect(harness.metrics.get("ironmesh_plugin_memory_bytes shop/test")).toBe(0);
    expect(harness.calls.filter(({ isCancelled }) => !isCancelled)).toEqual([]);
  });

const SCRIPTS: Record<string, Record<string, string>> = {
  cpu_limit: {
    "an endless loop": "while true do end",
    "an endless loop in a coroutine":
      "coroutine.resume(coroutine.create(function() while true do end end))",
    "endless errors": "while true do pcall(error) end",
    "a pattern that backtracks": `("a"):rep(200):find(("a*"):rep(30) .. "b")`,
    "an endless repetition of nothing": `(""):rep(2^31 - 1)`,
  },
  memory_limit: {
    "a growing string": `local s = "x" while true do s = s .. s end`,
    "one huge string": `("x"):rep(2^29)`,
    "a growing table": "local t while true do t = { t } end",
  },
};
for (const [reason, scripts] of Object.entries(SCRIPTS))
  test.each(Object.keys(scripts))(
    `a script with %s ends with ${reason}, despite pcall`,
    async (name) => {
      const plugin = await new Harness(
        limitsFor(reason),
        "real",
        SLICE_MS,
      ).lua(`function envoy_on_request(handle)
      if handle:headers():get("x-attack") then pcall(function() ${scripts[name]} end) end end`);
      expect(await new Exchange(plugin, { "x-attack": "1" }).outcome()).toMatchObject({ reason });
      expect(await new Exchange(plugin).outcome()).toBeUndefined();
    },
  );

test("a script parses 200 KB of JSON within the default limits", async () => {
  const plugin = await new Harness(PLUGIN_LIMITS).lua(
    readFileSync("test/plugins/json.lua", "utf8"),
  );
  const body = JSON.stringify(new Array(5_000).fill({ id: 12, name: "a name", tags: ["x"], n: 1 }));
  const { reply } = new Exchange(plugin, {}, false).sendBody("request", body);
  expect(reply).toMatchObject({ status: 200, headers: [["x-items", "5000"]] });
});

test("a module's start function runs under the start-up deadline", async () => {
  const bytes = await pluginModule(`(func $f ${forever("")}) (start $f)`);
  const plugin = await new Harness({ ...PLUGIN_LIMITS, startCpuMs: 5 }).wasm(bytes);
  expect((await new Exchange(plugin).outcome())?.message).toContain(
    "5ms; an admin can raise pluginLimits.startCpu",
  );
});

test("a module cannot grow a table", async () => {
  const grow = "(table.grow 0 (ref.null func) (i32.const 1))";
  const bytes = await pluginModule(
    `(table 1 funcref) ${onHeaders(`(if (i32.ge_s ${grow} (i32.const 0)) (then unreachable))`)}`,
  );
  expect(await new Exchange(await new Harness().wasm(bytes)).outcome()).toBeUndefined();
});

test("a module cannot make the stack overflow inside the proxy's code", async () => {
  const harness = new Harness();
  const nested = (depth: number): number => (depth === 0 ? 0 : nested(depth - 1) + 1);
  let unfinished = 0;
  harness.httpCall = () => {
    unfinished++;
    nested(100);
    unfinished--;
    return "too_many_calls";
  };
  const httpCall = call("http_call", ...new Array<number>(10).fill(0));
  const bytes = await pluginModule(`${hostCall("http_call", 10)}
    (func $f (param i32) (if (i32.eqz (i32.and (local.get 0) (i32.const 15))) (then (drop ${httpCall})))
      ${call("f", "(i32.add (local.get 0) (i32.const 1))")}) ${onHeaders(call("f", 0))}`);
  expect((await new Exchange(await harness.wasm(bytes)).outcome())?.reason).toBe("trap");
  expect(unfinished).toBe(0);
});

const REJECTED: Record<string, readonly [fields: string, error: string]> = {
  "addresses the fuel": ["(memory 1) (func (global.set 0 (i32.const 1)))", "not valid"],
  "calls an appended function": ["(memory 1) (func (call 1))", "not valid"],
  "replaces the host's table": [
    `(memory 1) (table (export "ironmesh.table") 2 funcref)`,
    "not valid",
  ],
  "catches exceptions": ["(memory 1) (func (try (do) (catch_all)))", "exception handling"],
  "uses atomics": ["(memory 1) (func (drop (i32.atomic.load (i32.const 0))))", "atomics"],
  "shares its memory": ["(memory 1 1 shared)", "shared memory"],
  "imports its memory": [`(import "env" "memory" (memory 1))`, "not a function"],
  "has two memories": ["(memory 1) (memory 1)", "emor"],
  "has a huge table": ["(memory 1) (table 5000000 funcref)", "5000000 table elements"],
};
test.each(Object.keys(REJECTED))("a module that %s is rejected", async (name) => {
  const [fields, error = ""] = REJECTED[name] ?? [];
  const result = await prepareModule(await assemble(`(module ${fields})`), systemTimers());
  expect(result.ok ? "accepted" : result.error).toContain(error);
});

test("a flood of log lines is cut, counted, and does not hide a failure", async () => {
  const harness = new Harness(NO_CPU_LIMITS, "virtual");
  const plugin = await harness.lua(`local line = ("x"):rep(5000) function envoy_on_request(handle)
    for i = 1, 300 do handle:logCritical(line) end error("last") end`);
  new Exchange(plugin).close();
  expect(harness.logs).toHaveLength(101);
  expect(harness.logs[0]).toMatchObject({
    level: "warn",
    plugin: "shop/test",
    text: "x".repeat(2_048),
  });
  expect(harness.logs[100]).toMatchObject({ message: "plug-in failed", error: "script:2: last" });
  harness.clock.pass(1_000);
  new Exchange(plugin).close();
  expect(harness.logs[101]).toMatchObject({ dropped: 200 });
});
