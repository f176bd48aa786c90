// Runs jobs as child processes, and prints their progress, their failures and a summary.
import { closeSync, mkdirSync, openSync, readFileSync, rmSync } from "node:fs";
import { cpus } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { readReport, type TestResult } from "./junit.ts";

export type Job = { readonly name: string; readonly env?: Readonly<Record<string, string>> } & (
  | { /** Counts as one test. */ readonly command: readonly string[] }
  | { /** Arguments of `bun test`. */ readonly tests: readonly string[] }
);

/** Jobs that start in this order, `concurrency` at a time. */
export interface Queue {
  readonly jobs: readonly Job[];
  readonly concurrency: number;
  /** For jobs that mostly wait: while CPUs are idle, more jobs start, up to this number. */
  readonly concurrencyMax?: number;
}

/** Queues that run at the same time. A stage starts when the previous one has ended. */
export type Stage = readonly Queue[];

export interface JobTime {
  readonly seconds: number;
  /** Of the job and of each process that it has waited for. */
  readonly cpuSeconds: number;
}

export interface RunnerConfig {
  readonly testTimeoutMs: number;
  readonly jobTimeoutMs: number;
  readonly progressIntervalMs: number;
  readonly failsOnSkip: boolean;
  /** Emptied at the start. It keeps each job's output, and its JUnit report with each test's time. */
  readonly logDirectory: string;
}

const LOG_LINES_MAX = 200;
const FAILURE_NAMES_MAX = 40;
/** Long enough to include the start of the previous job. */
const IDLE_SAMPLE_MS = 2_000;
/** The rest is for the bursts of the running jobs. */
const IDLE_CORES_MIN = 0.5;

async function sampleIdleCores(): Promise<number> {
  const idleMs = () => cpus().reduce((sum, { times }) => sum + times.idle, 0);
  const beforeMs = idleMs();
  await sleep(IDLE_SAMPLE_MS);
  return (idleMs() - beforeMs) / IDLE_SAMPLE_MS;
}

/** The end of a log, without the tests that passed and the files that have only those. */
const excerpt = (log: string): string =>
  log
    .split("\n")
    .filter((line) => !/^(\((pass|skip)\)|$)/.test(line))
    .filter((line, i, all) => !(line.endsWith(".test.ts:") && all[i + 1]?.endsWith(".test.ts:")))
    .slice(-LOG_LINES_MAX)
    .join("\n");

export class Runner {
  /** Of the jobs that passed, by name. */
  readonly times: Record<string, JobTime> = {};
  readonly #config: RunnerConfig;
  readonly #print: (line: string) => void;
  readonly #idleCores: () => Promise<number>;
  readonly #results: TestResult[] = [];
  readonly #skips: { readonly suite: string; readonly reason: string }[] = [];
  readonly #running = new Set<Job>();
  #finishedJobs = 0;

  constructor(config: RunnerConfig, print: (line: string) => void, idleCores = sampleIdleCores) {
    this.#config = config;
    this.#print = print;
    this.#idleCores = idleCores;
  }

  /** Runs every job, also after a failure. Resolves to the numbers of tests. */
  async run(stages: readonly Stage[]): Promise<{ passed: number; failed: number }> {
    const { logDirectory, progressIntervalMs, failsOnSkip } = this.#config;
    rmSync(logDirectory, { recursive: true, force: true });
    mkdirSync(logDirectory, { recursive: true });
    const jobCount = stages.flat().flatMap(({ jobs }) => jobs).length;
    const timer = setInterval(() => this.#printProgress(jobCount), progressIntervalMs);
    for (const stage of stages) await Promise.all(stage.map((queue) => this.#runQueue(queue)));
    clearInterval(timer);
    this.#printSkips();
    const failures = this.#names("failed");
    for (const name of failures.slice(0, FAILURE_NAMES_MAX)) this.#print(`(fail) ${name}`);
    const skipped = failsOnSkip ? this.#names("skipped").length : 0;
    return { passed: this.#names("passed").length, failed: failures.length + skipped };
  }

  async #runQueue({ jobs, concurrency, concurrencyMax = concurrency }: Queue): Promise<void> {
    const running = new Set<Promise<unknown>>();
    for (const job of jobs) {
      if (running.size >= concurrencyMax) await Promise.race(running);
      while (running.size >= concurrency) if ((await this.#idleCores()) >= IDLE_CORES_MIN) break;
      const ended: Promise<unknown> = this.#runJob(job).then(() => running.delete(ended));
      running.add(ended);
    }
    await Promise.all(running);
  }

  async #runJob(job: Job): Promise<void> {
    const { testTimeoutMs, jobTimeoutMs } = this.#config;
    const startMs = performance.now();
    const flags = [
      `--timeout=${testTimeoutMs}`,
      "--reporter=junit",
      `--reporter-outfile=${this.#path(job, "xml")}`,
    ];
    const command =
      "command" in job ? job.command : [process.execPath, "test", ...flags, ...job.tests];
    // A file, because a process that a test leaves behind would keep a pipe open.
    const log = openSync(this.#path(job, "log"), "a");
    const signal = AbortSignal.timeout(jobTimeoutMs);
    const child = Bun.spawn([...command], {
      stdio: ["ignore", log, log],
      env: { ...process.env, ...job.env },
      signal,
      killSignal: "SIGKILL",
    });
    closeSync(log);
    this.#running.add(job);
    const code = await child.exited;
    this.#running.delete(job);
    this.#finishedJobs += 1;
    this.#record(job, signal.aborted ? "timeout" : (child.signalCode ?? code), {
      seconds: Math.round((performance.now() - startMs) / 1000),
      cpuSeconds: Math.round(Number(child.resourceUsage()?.cpuTime.total) / 1e6),
    });
  }

  #record(job: Job, exit: number | string, time: JobTime): void {
    const took = `${time.seconds} s, CPU ${time.cpuSeconds} s`;
    const { name } = job;
    const path = this.#path(job, "log");
    const log = readFileSync(path, "utf8");
    const report = "tests" in job ? readReport(this.#path(job, "xml")) : [];
    this.#results.push(...(report ?? []));
    // test/support/base/skip.ts prints these lines, because a report has no reasons.
    for (const [, suite = "", reason = ""] of log.matchAll(/^SKIPPED (.*?): (.*)/gm))
      this.#skips.push({ suite, reason });
    // A test that calls process.exit(0) ends the run without a report.
    if (exit !== 0 || report === undefined) {
      if (!report?.some(({ outcome }) => outcome === "failed"))
        this.#results.push({ name, outcome: "failed" });
      this.#print(`FAIL  ${name} (${took}, exit: ${exit}, log: ${path})`);
      this.#print(excerpt(log));
      return;
    }
    this.times[name] = time;
    if ("command" in job) {
      this.#results.push({ name, outcome: "passed" });
      this.#print(`ok    ${name} (${took})`);
    } else {
      const passed = report.filter(({ outcome }) => outcome === "passed").length;
      const skipped = passed < report.length ? `, ${report.length - passed} skipped` : "";
      this.#print(`ok    ${name}: ${passed} tests${skipped} (${took})`);
    }
  }

  #path({ name }: Job, extension: "log" | "xml"): string {
    return join(this.#config.logDirectory, `${name.replace(/\W+/g, "-")}.${extension}`);
  }

  #names(wanted: TestResult["outcome"]): string[] {
    return this.#results.filter(({ outcome }) => outcome === wanted).map(({ name }) => name);
  }

  #printProgress(jobCount: number): void {
    const names = [...this.#running].map(({ name }) => name).join(", ");
    this.#print(`...   jobs ${this.#finishedJobs}/${jobCount}; running ${names}`);
  }

  #printSkips(): void {
    const count = this.#names("skipped").length;
    if (count === 0) return;
    if (this.#skips.length === 0) this.#print("skip  no reason given");
    for (const [reason, skips] of Map.groupBy(this.#skips, (skip) => skip.reason)) {
      this.#print(`skip  ${reason}`);
      for (const suite of new Set(skips.map((skip) => skip.suite))) this.#print(`        ${suite}`);
    }
    const { failsOnSkip, logDirectory } = this.#config;
    this.#print(
      `${count} skipped${failsOnSkip ? ", and counted as failures" : ""}; the reports in ${logDirectory} name each test`,
    );
  }
}
