// Fuzzes the rewriter of plug-in modules against the engine. Runs for half of FUZZ_SECONDS (default 2).
// A failure prints its seed; pass it as FUZZ_SEED.

import { expect, spyOn, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { standaloneScheduler } from "#agent/base/scheduler.ts";
import { MIB, PLUGIN_LIMITS } from "#agent/contracts/filters/plugin-limits.ts";
import { type GuestFunction, NO_RESULT } from "#agent/plugin/sandbox/adapters.ts";
import { Reader, UnsupportedModule } from "#agent/plugin/sandbox/binary.ts";
import { Account } from "#agent/plugin/sandbox/budget.ts";
import { CpuMeter } from "#agent/plugin/sandbox/cpu-meter.ts";
import { Executor, type Steps } from "#agent/plugin/sandbox/executor.ts";
import { instrument } from "#agent/plugin/sandbox/instrument.ts";
import { EMPTY_BLOCK, OP, skipImmediates } from "#agent/plugin/sandbox/opcodes.ts";
import { Sandbox } from "#agent/plugin/sandbox/sandbox.ts";
import { assemble } from "#test/support/plugins/wat.ts";

const SECONDS = Number(process.env["FUZZ_SECONDS"] ?? 2) / 2;
const START = Number(process.env["FUZZ_SEED"] ?? Date.now() % 2 ** 31);

/** An i32 expression inside `labels` blocks, each of which has an i32 result. */
function expression(random: SeededRandom, depth: number, labels: number): string {
  const below = (limit: number): number => Math.floor(random.unit() * limit);
  if (depth === 0)
    return below(2) ? `(i32.const ${random.int32() >> below(32)})` : "(global.get 0)";
  const e = (more = 0): string => expression(random, depth - 1, labels + more);
  const small = (): string => `(i32.and ${e()} (i32.const 255))`;
  const label = (): string => `$l${below(labels)}`;
  const forms = [
    () => `(i32.add ${e()} ${e()})`,
    () => `(block $l${labels} (result i32) (global.set 0 ${e(1)}) ${e(1)})`,
    () => `(if (result i32) ${e()} (then ${e()}) (else ${e()}))`,
    () => `(loop (result i32) (br_if 0 (i32.and (call $next) (i32.const 3))) ${e()})`,
    () =>
      `(block (result i32) ${e()} (loop (param i32) (result i32) ${"i32.popcnt ".repeat(below(200))}))`,
    () => `(br_if ${label()} ${e()} (i32.eqz ${e()}))`,
    () => `(block $l${labels} (result i32) (br_table ${label()} $l${labels} ${e(1)} ${e(1)}))`,
    () => `(select (result i32) ${e()} (call_indirect (result i32) (i32.const 0)) ${e()})`,
    () =>
      `(block (result i32) (memory.${below(2) ? "fill" : "copy"} ${small()} ${small()} ${small()}) (i32.load offset=${below(300)} ${small()}))`,
    () =>
      `(block (result i32) (memory.init 0 ${small()} (i32.const 0) (i32.const 3)) (memory.grow (i32.const ${below(2)})))`,
    () => `(i32.trunc_sat_f64_s (f64.mul (f64.const ${random.unit()}) (f64.convert_i32_s ${e()})))`,
    () =>
      `(i8x16.extract_lane_s ${below(16)} (v128.load8_lane ${below(16)} ${small()} (v128.const i64x2 ${random.int32()} 3)))`,
  ];
  return forms[below(forms.length)]?.() ?? "";
}

const moduleOf = (code: string) =>
  assemble(`(module (memory 1) (global (mut i32) (i32.const 0)) (table funcref (elem $next)) (data "abc")
    (func $next (result i32) (global.set 0 (i32.add (global.get 0) (i32.const 1))) (global.get 0))
    (func $start (drop (call $next))) (start $start)
    (func (export "f") (result i32) (i32.xor (block $l0 (result i32) ${code}) (global.get 0))))`);

/** Outlasts the reading at a slice's start, and that of one fuel check. */
const SLICE_MS = 0.6;

/** Each reading of the clock takes 0.25 ms, so the deadline is a count of fuel slices. Every second one is preempted. */
async function runSandboxed(bytes: Uint8Array): Promise<{ result: unknown; slices: number }> {
  const steps = instrument(bytes);
  let step = steps.next();
  while (!step.done) step = steps.next();
  const prepared = { ...step.value, module: new WebAssembly.Module(step.value.bytes) };
  let slices = 0;
  const { promise, resolve } = Promise.withResolvers<unknown>();
  const clock = { nowMs: () => slices++ / 4, wallMs: () => 0 };
  const limits = { ...PLUGIN_LIMITS, callbackCpuMs: 1_000, memoryBytes: 64 * MIB };
  const defer = (task: () => void) => void setImmediate(task);
  const scheduler = standaloneScheduler({ nowMs: () => slices / 4, defer }, SLICE_MS);
  const sandbox = new Sandbox(limits, {
    clock,
    threadCpuMs: () => slices / 4,
    account: new Account(limits, [], { usedCpu() {}, usedMemory() {} }),
    scheduler,
    group: scheduler.root,
    defer,
    failed: ({ reason }) => resolve(reason),
  });
  function* run(): Steps {
    const exports = yield* sandbox.instantiate(prepared, {});
    resolve(exports["f"] && (yield sandbox.executor.call(exports["f"])));
  }
  sandbox.executor.run({ steps: run() });
  return { result: await promise, slices };
}

function runOriginal(bytes: Uint8Array<ArrayBuffer>): unknown {
  try {
    const { exports } = new WebAssembly.Instance(new WebAssembly.Module(bytes));
    return exports["f"] && ((exports["f"] as GuestFunction)() ?? NO_RESULT);
  } catch {
    return "trap";
  }
}

/** Returns false if the sandbox rejected or stopped the module, so that there is no result. */
async function compare(bytes: Uint8Array<ArrayBuffer>, seed: number): Promise<boolean> {
  try {
    const { result } = await runSandboxed(bytes);
    if (result === "cpu_limit" || result === "memory_limit") return false;
    expect(result).toBe(runOriginal(bytes));
    return true;
  } catch (cause) {
    if (cause instanceof UnsupportedModule) return false;
    throw new Error(`FUZZ_SEED=${seed}: ${cause}`, { cause });
  }
}

test("the fuzzer's clock preempts a module at every second fuel check", async () => {
  using checks = spyOn(CpuMeter.prototype, "refuel");
  using preemptions = spyOn(Executor.prototype, "suspend");
  const loop = "(loop (br_if 0 (i32.lt_u (call $next) (i32.const 100000)))) (i32.const 0)";
  await runSandboxed(await moduleOf(loop));
  expect(preemptions.mock.calls.length / checks.mock.calls.length).toBeCloseTo(0.5, 1);
});

test("generated and mutated modules give the same results after the rewrite", async () => {
  const untilMs = performance.now() + SECONDS * 1_000;
  for (let seed = START; seed < START + 10 || performance.now() < untilMs; seed++) {
    const random = new SeededRandom(seed);
    const bytes = await moduleOf(expression(random, 4, 1));
    expect([seed, await compare(bytes, seed)]).toEqual([seed, true]);
    for (let i = 0; i < 30; i++) {
      const mutated = bytes.with(Math.floor(random.unit() * bytes.length), random.int32());
      if (WebAssembly.validate(mutated)) await compare(mutated, seed);
    }
  }
});

test("the rewriter and the engine agree on the length of each plain instruction", async () => {
  // In unreachable code, an instruction needs no operands. Zero is both a valid immediate and
  // `unreachable`, and with one zero too few the instruction breaks the block that follows.
  const template =
    await assemble(`(module (memory 1) (table 1 funcref) (global (mut i32) (i32.const 0))
    (func (export "f") (local i32) ${"unreachable ".repeat(30)}))`);
  const all = Array.from({ length: 256 }, (_, opcode) => opcode);
  const plain = all.filter(
    (opcode) => (opcode >= 0x20 && opcode <= 0xc4) || (opcode >= 0x0f && opcode <= 0x13),
  );
  const simd = all.map((opcode) => [OP.simdPrefix, opcode | 0x80, opcode >> 7]);
  let compared = 0;
  for (const head of [...plain.map((opcode) => [opcode]), ...simd]) {
    const invalid = all.slice(0, 18).findLastIndex((count) => {
      const bytes = template.slice();
      const code = [...head, ...new Uint8Array(count), OP.block, EMPTY_BLOCK, OP.end, 0, OP.end];
      bytes.set(code, bytes.length - code.length);
      return !WebAssembly.validate(bytes);
    });
    if (invalid === 17) continue; // an unassigned opcode
    const code = new Reader(Uint8Array.from([...head, ...new Uint8Array(20)]));
    skipImmediates(code.byte(), code);
    expect([head, code.at]).toEqual([head, head.length + invalid + 1]);
    compared++;
  }
  expect(compared).toBeGreaterThan(390);
});

test("code without loops or calls uses fuel, even if branches skip most of it", async () => {
  const work = "(global.set 0 (i32.popcnt (global.get 0)))".repeat(10);
  const code = `${work} (block (br_if 0 (i32.const 1)) (loop))`.repeat(2_000);
  const idle = (await runSandboxed(await moduleOf("(i32.const 0)"))).slices;
  expect(
    (await runSandboxed(await moduleOf(`${code} (i32.const 0)`))).slices - idle,
  ).toBeGreaterThanOrEqual(6);
});

test("large fills and overlapping copies give the same memory when they are split", async () => {
  const eachWord = (code: string) => `(local.set 0 (i32.const 1310720))
    (loop (local.set 0 (i32.sub (local.get 0) (i32.const 16))) ${code} (br_if 0 (local.get 0)))`;
  const cases = [
    "copy 3 70001 900001",
    "copy 70001 3 900001",
    "copy 32 0 524288",
    "fill 5 7 800003",
    "copy 9 1 -1",
    "fill 9 1 1310720",
  ];
  for (const [name, ...operands] of cases.map((one) => one.split(" "))) {
    const bytes =
      await assemble(`(module (memory 20) (func (export "f") (result i32) (local i32 i32)
      ${eachWord("(v128.store (local.get 0) (i32x4.splat (local.get 0)))")}
      (memory.${name} ${operands.map((one) => `(i32.const ${one})`).join(" ")})
      ${eachWord("(local.set 1 (i32.add (i32.rotl (local.get 1) (i32.const 5)) (i32.load (local.get 0))))")}
      (local.get 1)))`);
    expect((await runSandboxed(bytes)).result).toBe(runOriginal(bytes));
  }
});
