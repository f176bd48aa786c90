// Measurements: the memory of a process, and the results of wrk, h2load and iperf3.
import { chmodSync, readFileSync, writeFileSync } from "node:fs";
import { DIRECTORY, LOAD_CORE, runToEnd } from "./hosts.ts";

/** MiB. */
export function memoryOf(pid: number): { rss: number; anonymous: number } {
  const status = readFileSync(`/proc/${pid}/status`, "latin1");
  const field = (name: string): number =>
    Number(new RegExp(`^${name}:\\s+(\\d+)`, "m").exec(status)?.[1] ?? 0) / 1024;
  return { rss: field("VmRSS"), anonymous: field("RssAnon") };
}

export interface LoadResult {
  readonly requests: number;
  readonly perSecond: number;
  readonly p99Ms: number;
  readonly errors: string | undefined;
}

export interface WrkLoad {
  readonly connections: number;
  readonly seconds: number;
  readonly headers?: readonly string[];
}

export function wrk(host: string, uid: number, url: string, load: WrkLoad): LoadResult {
  const { connections, seconds, headers = [] } = load;
  const all = [...BROWSER_HEADERS, ...headers].flatMap((header) => ["-H", header]);
  // wrk takes only whole seconds, but also prints its result after an interrupt.
  const limit = ["timeout", "--foreground", "--preserve-status", "-s", "INT", `${seconds}`];
  const text = runToEnd(
    host,
    [
      ...limit,
      "wrk",
      "-t1",
      `-c${connections}`,
      `-d${Math.ceil(seconds)}`,
      "--latency",
      ...all,
      url,
    ],
    { core: LOAD_CORE, uid },
  );
  return parseWrk(text);
}

/** Reads the output of `wrk --latency`. */
export function parseWrk(text: string): LoadResult {
  const at = (pattern: RegExp): string => pattern.exec(text)?.[1] ?? "";
  return {
    requests: Number(at(/(\d+) requests in/)),
    perSecond: Number(at(/Requests\/sec:\s+([\d.]+)/)),
    p99Ms: millis(at(/\n\s+99%\s+(\S+)/)),
    errors: /(Socket errors.*|Non-2xx.*)/.exec(text)?.[1],
  };
}
const BROWSER_HEADERS = ["accept: */*", "user-agent: bench/1"];

function millis(text: string): number {
  const [, number = "0", unit = "ms"] = /([\d.]+)(us|ms|s|m)/.exec(text) ?? [];
  return Number(number) * ({ us: 1e-3, ms: 1, s: 1e3, m: 6e4 }[unit] ?? 1);
}

/** Sends `count` HTTP/1.1 requests with h2load, and waits for every response. */
export function http1Requests(
  host: string,
  uid: number,
  url: string,
  connections: number,
  count: number,
): LoadResult {
  const headers = BROWSER_HEADERS.flatMap((header) => ["-H", header]);
  const answers = h2loadAnswers(host, uid, [
    "--h1",
    `-c${connections}`,
    `-n${count}`,
    ...headers,
    url,
  ]);
  if (answers.length < count)
    throw new Error(`${url}: ${answers.length} responses to ${count} requests`);
  const firstMs = answers.reduce((least, { startMs }) => Math.min(least, startMs), Infinity);
  const lastMs = answers.reduce((most, { startMs, ms }) => Math.max(most, startMs + ms), 0);
  return resultOf(answers, (lastMs - firstMs) / 1_000);
}

function resultOf(answers: ReturnType<typeof h2loadAnswers>, seconds: number): LoadResult {
  const refused = answers.filter(({ status }) => status !== 200).length;
  const sorted = answers.map(({ ms }) => ms).sort((a, b) => a - b);
  return {
    requests: answers.length,
    perSecond: answers.length / seconds,
    p99Ms: share(sorted, 0.99),
    errors: refused > 0 || answers.length === 0 ? `${refused} of ${answers.length}` : undefined,
  };
}

/**
 * Runs h2load, and returns each response's status and latency from its log. It starts `programs`
 * instances, `apartSeconds` apart, because the connections of one instance send in lockstep, unlike
 * real clients.
 */
export function h2loadAnswers(
  host: string,
  uid: number,
  args: readonly string[],
  { programs, apartSeconds } = { programs: 1, apartSeconds: 0 },
): { readonly startMs: number; readonly status: number; readonly ms: number }[] {
  const logs = Array.from({ length: programs }, (_, i) => `${DIRECTORY}/h2load-${i}.tsv`);
  for (const log of logs) {
    writeFileSync(log, "");
    chmodSync(log, 0o666); // h2load runs as the client's user.
  }
  const startAll = 'for log in $LOGS; do h2load --log-file="$log" "$@" & sleep $APART; done; wait';
  const env = { LOGS: logs.join(" "), APART: `${apartSeconds}` };
  runToEnd(host, ["sh", "-c", startAll, "sh", ...args], { core: LOAD_CORE, uid, env });
  // Each line has the start time, the status and the duration in microseconds.
  const lines = logs.flatMap((log) => readFileSync(log, "latin1").split("\n").filter(Boolean));
  return lines.map((line) => {
    const [start, status, micros] = line.split("\t");
    return { startMs: Number(start) / 1_000, status: Number(status), ms: Number(micros) / 1_000 };
  });
}

/** The quantile `part` (0 to 1) of sorted values. */
export const share = (sorted: readonly number[], part: number): number =>
  sorted[Math.floor(sorted.length * part)] ?? Number.NaN;

/** Transfers with iperf3, and returns the receiver's figures. Seconds are rounded up. */
export function iperf(
  host: string,
  uid: number,
  address: string,
  port: number,
  limit: { readonly seconds: number } | { readonly bytes: number },
  direction: "upload" | "download" = "upload",
): { readonly bytes: number; readonly bitsPerSecond: number } {
  const end = "bytes" in limit ? ["-n", `${limit.bytes}`] : ["-t", `${Math.ceil(limit.seconds)}`];
  Bun.sleepSync(IPERF_PAUSE_MS);
  const command = ["iperf3", "-J", "-c", address, "-p", `${port}`, ...end];
  if (direction === "download") command.push("-R");
  const report = JSON.parse(runToEnd(host, command, { core: LOAD_CORE, uid }));
  if (report.error !== undefined) throw new Error(`iperf3 to ${address}: ${report.error}`);
  const { bytes, bits_per_second: bitsPerSecond } = report.end.sum_received;
  return { bytes, bitsPerSecond };
}
/** The server closes its listener after each test, and then opens another. */
const IPERF_PAUSE_MS = 100;

export function median(values: readonly number[]): number {
  const sorted = [...values].sort((a, b) => a - b);
  const at = (index: number): number => sorted[Math.floor(index)] ?? Number.NaN;
  return (at((sorted.length - 1) / 2) + at(sorted.length / 2)) / 2;
}
