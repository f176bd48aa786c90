// Runs jobs as child processes, and prints their progress, their failures and a summary.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdirSync, openSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { failureExcerpt, parseBunOutput, type SkippedFile } from "./bun-output.ts";

export type Job = { readonly name: string; readonly env?: Readonly<Record<string, string>> } & (
  | { /** Counts as one test. */ readonly command: readonly string[] }
  | { /** Arguments of `bun test`. */ readonly tests: readonly string[] }
);

/** Jobs that start in this order, with at most `concurrency` at a time. */
export interface Queue {
  readonly jobs: readonly Job[];
  readonly concurrency: number;
}

/** Queues that run at the same time. A stage starts when the previous one has ended. */
export type Stage = readonly Queue[];

export interface RunnerConfig {
  readonly testTimeoutMs: number;
  readonly jobTimeoutMs: number;
  readonly progressIntervalMs: number;
  readonly failsOnSkip: boolean;
  /** Emptied at the start. It keeps each job's whole output. */
  readonly logDirectory: string;
}

/** For a file with more skipped tests, the summary has only their number. */
const SKIPPED_NAMES_MAX = 3;
const FAILURE_NAMES_MAX = 40;

export class Runner {
  readonly #config: RunnerConfig;
  readonly #print: (line: string) => void;
  readonly #counts = { pass: 0, fail: 0, skip: 0 };
  readonly #failures: string[] = [];
  readonly #skips: SkippedFile[] = [];
  readonly #running = new Set<Job>();
  #finishedJobs = 0;

  constructor(config: RunnerConfig, print: (line: string) => void) {
    this.#config = config;
    this.#print = print;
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
    for (const failure of this.#failures.slice(0, FAILURE_NAMES_MAX))
      this.#print(`(fail) ${failure}`);
    const { pass, fail, skip } = this.#counts;
    return { passed: pass, failed: fail + (failsOnSkip ? skip : 0) };
  }

  async #runQueue({ jobs, concurrency }: Queue): Promise<void> {
    const pending = jobs.values();
    const runWorker = async (): Promise<void> => {
      for (const job of pending) await this.#runJob(job);
    };
    await Promise.all(Array.from({ length: concurrency }, runWorker));
  }

  async #runJob(job: Job): Promise<void> {
    const { testTimeoutMs, jobTimeoutMs } = this.#config;
    const startMs = performance.now();
    const [file = "", ...args] =
      "command" in job
        ? job.command
        : [process.execPath, "test", `--timeout=${testTimeoutMs}`, ...job.tests];
    // A file, because a process that a test leaves behind would keep a pipe open.
    const log = openSync(this.#logPath(job), "a");
    const child = spawn(file, args, {
      stdio: ["ignore", log, log],
      env: { ...process.env, ...job.env },
      timeout: jobTimeoutMs,
      killSignal: "SIGKILL",
    });
    closeSync(log);
    this.#running.add(job);
    const [code, signal] = await once(child, "exit");
    this.#running.delete(job);
    this.#finishedJobs += 1;
    this.#record(
      job,
      child.killed ? "timeout" : (code ?? signal),
      Math.round((performance.now() - startMs) / 1000),
    );
  }

  #record(job: Job, exit: number | string, seconds: number): void {
    const text = readFileSync(this.#logPath(job), "utf8");
    const { counts, hasSummary, failures, skips } = parseBunOutput(text);
    const isCommand = "command" in job;
    this.#counts.pass += counts.pass;
    this.#counts.skip += counts.skip;
    this.#skips.push(...skips);
    // A test that calls process.exit(0) ends the run without a summary.
    if (exit !== 0 || !(isCommand || hasSummary)) {
      this.#counts.fail += Math.max(1, counts.fail);
      this.#failures.push(...(failures.length > 0 ? failures : [job.name]));
      this.#print(`FAIL  ${job.name} (${seconds} s, exit: ${exit}, log: ${this.#logPath(job)})`);
      this.#print(failureExcerpt(text));
    } else if (isCommand) {
      this.#counts.pass += 1;
      this.#print(`ok    ${job.name} (${seconds} s)`);
    } else {
      const skipped = counts.skip > 0 ? `, ${counts.skip} skipped` : "";
      this.#print(`ok    ${job.name}: ${counts.pass} tests${skipped} (${seconds} s)`);
    }
  }

  #logPath({ name }: Job): string {
    return join(this.#config.logDirectory, `${name.replace(/\W+/g, "-")}.log`);
  }

  #printProgress(jobCount: number): void {
    let { pass, fail } = this.#counts;
    const names: string[] = [];
    for (const job of this.#running) {
      const { counts, currentFile } = parseBunOutput(readFileSync(this.#logPath(job), "utf8"));
      pass += counts.pass;
      fail += counts.fail;
      names.push(currentFile ?? job.name);
    }
    this.#print(
      `...   jobs ${this.#finishedJobs}/${jobCount}, tests ok ${pass}, not ok ${fail}; running ${names.join(", ")}`,
    );
  }

  #printSkips(): void {
    if (this.#counts.skip === 0) return;
    const skips = this.#skips.toSorted((a, b) => a.file.localeCompare(b.file));
    for (const [reason, files] of Map.groupBy(skips, ({ reasons }) => [...reasons].join("; "))) {
      this.#print(`skip  ${reason || "no reason given"}`);
      for (const { file, tests } of files)
        for (const name of tests.length > SKIPPED_NAMES_MAX ? [`${tests.length} tests`] : tests)
          this.#print(`        ${file}: ${name}`);
    }
    const { failsOnSkip, logDirectory } = this.#config;
    this.#print(
      `${this.#counts.skip} skipped${failsOnSkip ? ", and counted as failures" : ""}; the logs in ${logDirectory} name each test`,
    );
  }
}
