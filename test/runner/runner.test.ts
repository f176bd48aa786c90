import { afterAll, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { scripts } from "../../package.json";
import { type Job, Runner, type RunnerConfig } from "./runner.ts";

const directory = mkdtempSync(join(tmpdir(), "im-runner-"));
afterAll(() => rmSync(directory, { recursive: true }));

function testJob(source: string): Job {
  const file = join(directory, "sample.test.ts");
  writeFileSync(file, `import { test } from "bun:test"; test("passes", () => {}); ${source}`);
  return { name: "sample", tests: [file] };
}

async function run(jobs: readonly Job[], config: Partial<RunnerConfig> = {}, idleCores = 0) {
  const lines: string[] = [];
  const limits = { testTimeoutMs: 60_000, jobTimeoutMs: 60_000, progressIntervalMs: 20 };
  const runner = new Runner(
    { ...limits, failsOnSkip: false, logDirectory: join(directory, "logs"), ...config },
    (line) => lines.push(line),
    () => Bun.sleep(5).then(() => idleCores),
  );
  return {
    ...(await runner.run([[{ jobs, concurrency: 2, concurrencyMax: 3 }]])),
    output: lines.join("\n"),
  };
}

test("a skip is listed with its remedy, and fails only on request", async () => {
  const job = testJob(
    `console.error("SKIPPED suite: needs x (as root: get x)"); test.skip("uses x", () => {});`,
  );
  const result = await run([job]);
  expect(result).toMatchObject({ passed: 1, failed: 0 });
  expect(result.output).toMatch(/needs x \(as root: get x\)\n +suite\n1 skipped/);
  expect(await run([job], { failsOnSkip: true })).toMatchObject({ passed: 1, failed: 1 });
});

test.each([
  ["a failed test", `test("fails", () => { throw new Error("the cause"); });`, "error: the cause"],
  ["an error outside of tests", `throw new Error("the cause");`, "error: the cause"],
  ["an early exit with 0", `test("exits", () => process.exit(0));`, "FAIL  sample"],
  ["a killed process", `test("dies", () => { process.kill(process.pid, 9); });`, "SIGKILL"],
])("%s fails the run, and the output explains it", async (_, source, cause) => {
  const { failed, output } = await run([testJob(source)]);
  expect(failed).toBe(1);
  expect(output).toContain(cause);
});

test("each command runs once, and counts as one test", async () => {
  const jobs = ["true", "false", "true"].map((file, i) => ({ name: `job ${i}`, command: [file] }));
  expect(await run(jobs)).toMatchObject({ passed: 2, failed: 1 });
});

test.each([
  [0, 2],
  [1, 3],
])("with %d idle cores, a queue runs %d jobs at a time", async (idleCores, count) => {
  const file = join(directory, `events-${count}`);
  const script = `echo start >>$0; until [ $(wc -l <$0) -ge ${count} ]; do sleep 0.05; done; sleep 0.1; echo end >>$0`;
  const jobs = [..."abcd"].map((name) => ({ name, command: ["sh", "-c", script, file] }));
  expect(await run(jobs, {}, idleCores)).toMatchObject({ passed: 4 });
  expect(readFileSync(file, "utf8").split("\n").indexOf("end")).toBe(count);
});

test("a job that hangs appears in the progress, and fails at its timeout", async () => {
  const { failed, output } = await run([{ name: "slow", command: ["sleep", "60"] }], {
    jobTimeoutMs: 100,
  });
  expect(failed).toBe(1);
  expect(output).toMatch(/jobs 0\/1.*running slow\n.*exit: timeout/s);
});

test.each([
  ["darwin", "limactl"],
  ["win32", "wsl --install"],
])("on %s, npm start and npm test say how to get Linux", (platform, remedy) => {
  const preload = join(directory, "platform.cjs");
  writeFileSync(preload, `Object.defineProperty(process, "platform", { value: "${platform}" });`);
  for (const script of [scripts.start, scripts.test])
    expect(script).toStartWith("node .ci/require-linux.js && ");
  const { status, stderr } = spawnSync(
    "node",
    ["--require", preload, join(".ci", "require-linux.js")],
    {
      encoding: "utf8",
    },
  );
  expect(status).toBe(1);
  expect(stderr).toContain(remedy);
});
