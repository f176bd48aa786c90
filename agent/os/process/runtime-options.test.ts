// Tests re-executing the agent with its runtime options.
import { expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { mkdtempSync, openSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { RUNTIME_OPTIONS } from "./runtime-options.ts";

const TOP_TIER = "BUN_JSC_thresholdForFTLOptimizeAfterWarmUp";

test("an agent started without the runtime options gets them", () => {
  const state = mkdtempSync(join(tmpdir(), "im-options-"));
  // With this variable the runtime prints its non-default options at each start.
  const env = { ...process.env, BUN_JSC_dumpOptions: "1" };
  const words = ["cli/main.ts", "agent", "--state-dir", state];
  // The defaults belong to the machine's own agent.
  words.push("--admin-socket", join(state, "admin.sock"), "--metrics", "127.0.0.1:0");
  const address = `127.77.251.${1 + (process.pid % 250)}`;
  words.push("--redirect", "none", "--workers", "1", "--insecure-demo-address", address);
  const { stderr } = spawnSync(process.execPath, words, { env, encoding: "utf8" });
  rmSync(state, { recursive: true });
  expect(stderr).toContain("this host has not joined a mesh");
  const name = TOP_TIER.replace("BUN_JSC_", "");
  expect(stderr).toContain(`${name}=${RUNTIME_OPTIONS[TOP_TIER]} `);
});

/** Calls useRuntimeOptions() and prints the resulting state of the process. */
const SCRIPT = `
import { readFileSync, readlinkSync } from "node:fs";
import { useRuntimeOptions } from ${JSON.stringify(resolve("agent/os/process/runtime-options.ts"))};
useRuntimeOptions();
const started = readFileSync("/proc/self/environ", "utf8").split("\\0");
const kept = [3, 4, 9].map((fd) => readlinkSync("/proc/self/fd/" + fd));
console.log(JSON.stringify({ pid: process.pid, words: process.argv.slice(2), started, env: process.env, kept }));
`;

interface ProcessState {
  readonly pid: number;
  readonly words: readonly string[];
  readonly started: readonly string[];
  readonly env: Readonly<Record<string, string>>;
  readonly kept: readonly string[];
}

test("the re-exec keeps pid, arguments, environment and descriptors, and children inherit no option", () => {
  const directory = mkdtempSync(join(tmpdir(), "im-options-"));
  const script = join(directory, "script.ts");
  writeFileSync(script, SCRIPT);
  const env = { PATH: process.env["PATH"], MIMALLOC_PURGE_DELAY: "7", LISTEN_FDS: "2" };
  // Descriptor 9 stands for a lock or config file that a wrapper script keeps open.
  const asManager = `export LISTEN_PID=$$; exec "$@" 9<${script}`;
  const words = [process.execPath, script, "one", "", "two words"];
  const fd = openSync(script, "r");
  const child = spawnSync("sh", ["-c", asManager, "sh", ...words], {
    env,
    stdio: ["ignore", "pipe", "inherit", fd, fd],
    encoding: "utf8",
  });
  rmSync(directory, { recursive: true });
  const state = JSON.parse(child.stdout) as ProcessState;
  expect(state.pid).toBe(child.pid);
  expect(state.words).toEqual(["one", "", "two words"]);
  expect(state.kept).toEqual([script, script, script]);
  for (const [name, value] of Object.entries({ ...RUNTIME_OPTIONS, ...env }))
    expect(state.started).toContain(`${name}=${value}`);
  expect(state.env).toMatchObject(env as Record<string, string>);
  expect(Object.keys(state.env).filter((name) => /BUN_JSC|IRONMESH/.test(name))).toEqual([]);
});

test("the runtime options delay JIT compilation on the main thread", () => {
  const directory = mkdtempSync(join(tmpdir(), "im-options-"));
  const script = join(directory, "script.ts");
  const called = `
const called = (list) => { let sum = 0; for (const one of list) sum += one; return sum; };
for (let i = 0; i < 150; i++) { called([1, 2, 3]); Bun.sleepSync(1); }
`;
  const env = { ...process.env, BUN_JSC_reportBaselineCompileTimes: "1" };
  const compilersOf = (text: string): string => {
    writeFileSync(script, text);
    return spawnSync(process.execPath, [script], { env, encoding: "utf8" }).stderr;
  };
  const by = `import { useRuntimeOptions } from ${JSON.stringify(resolve("agent/os/process/runtime-options.ts"))};\nuseRuntimeOptions();`;
  expect(compilersOf(called)).toContain("Optimized called#");
  expect(compilersOf(by + called)).not.toContain("Optimized called#");
  rmSync(directory, { recursive: true });
});
