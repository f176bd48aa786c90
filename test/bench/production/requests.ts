// Sends varied requests with wrk.
import { writeFileSync } from "node:fs";
import { runClient } from "#test/bench/apps.ts";
import { DIRECTORY } from "#test/bench/hosts.ts";
import { type LoadResult, parseWrk } from "#test/bench/measure.ts";
import { program } from "#test/bench/programs.ts";
import type { Contender } from "#test/bench/turns.ts";
import { SERVICE } from "./scenario.ts";

/** Each request takes a random path, and a random value of each header. */
export interface Requests {
  /** The mean time that a connection waits before each request. Default: none. */
  readonly pauseMs?: number | undefined;
  readonly method?: string;
  readonly paths?: readonly string[];
  readonly headers?: { readonly [name: string]: readonly string[] };
}

/** Sends requests for about `seconds`. Throws if one fails. */
export type Sender = (contender: Contender, seconds: number) => { readonly requests: number };

export const CONNECTIONS = 32;
const SCRIPT_FILE = `${DIRECTORY}/requests.lua`;
const PARTS_FILE = `${DIRECTORY}/requests.txt`;

/**
 * wrk aborts its last requests, and Envoy would pay for a TLS handshake to replace each aborted
 * connection. The script therefore sends nothing in the last 50 ms.
 */
const SCRIPT = `
local ffi = require("ffi")
ffi.cdef("int clock_gettime(int, long *);")
local time, parts, chosen, deadline = ffi.new("long[2]"), {}, {}
local function now()
  ffi.C.clock_gettime(1, time)
  return tonumber(time[0]) + tonumber(time[1]) / 1e9
end
function init(args)
  local part = {}
  for line in io.lines("${PARTS_FILE}") do
    if line == "" then parts[#parts + 1], part = part, {} else part[#part + 1] = line end
  end
  chosen[#parts + 1] = "\\r\\n"
  math.randomseed(now())
  deadline = now() + args[1] - 0.05
end
function request()
  if now() > deadline then return "" end
  for i, part in ipairs(parts) do chosen[i] = part[math.random(#part)] end
  return table.concat(chosen, "\\r\\n")
end`;

const withDefaults = ({ method = "GET", paths = ["/1k"], headers }: Requests) => ({
  method,
  paths,
  headers: Object.entries({ Host: [SERVICE], ...headers }),
});

/** Sets the requests of the following loads. */
export function writeRequests(requests: Requests): void {
  const { method, paths, headers } = withDefaults(requests);
  const parts = [
    paths.map((path) => `${method} ${path} HTTP/1.1`),
    ...headers.map(([name, values]) => values.map((value) => `${name}: ${value}`)),
  ];
  writeFileSync(PARTS_FILE, parts.map((lines) => `${lines.join("\n")}\n\n`).join(""));
  const { pauseMs } = requests;
  const delay =
    pauseMs === undefined ? "" : `function delay() return math.random(0, ${2 * pauseMs}) end`;
  writeFileSync(SCRIPT_FILE, `${SCRIPT}\n${delay}`);
}

/** Seconds are rounded up. Throws if a request fails. */
export function sendRequests(
  contender: Contender,
  seconds: number,
  connections = CONNECTIONS,
): LoadResult {
  const { name, address, port } = contender;
  const duration = `${Math.ceil(seconds)}`;
  const options = ["-t1", `-c${connections}`, "-d", duration, "--latency", "-s", SCRIPT_FILE];
  const command = ["wrk", ...options, `http://${address}:${port}`, "--", duration];
  const result = parseWrk(runClient(contender, command));
  if (result.errors !== undefined) throw new Error(`${name}: ${result.errors}`);
  return result;
}

/** A program of programs/ that takes `ADDRESS PORT SECONDS ...args`, and prints its number of requests. */
export const programSender =
  (name: string, ...args: readonly string[]): Sender =>
  (contender, seconds) => {
    const command = program(name, contender.address, `${contender.port}`, `${seconds}`, ...args);
    return { requests: Number(runClient(contender, command)) };
  };

/** h2load gets a count, so that it aborts no request. The count follows from the previous turn's rate. */
export function h2loadSender(options: (contender: Contender) => readonly string[]): Sender {
  const rates = new Map<string, number>();
  return (contender, seconds) => {
    const requests = Math.ceil(
      Math.max(8 * CONNECTIONS, (rates.get(contender.name) ?? 0) * seconds),
    );
    const report = runClient(contender, ["h2load", `-n${requests}`, ...options(contender)]);
    if (!report.includes(` ${requests} 2xx`)) throw new Error(`${contender.name}: ${report}`);
    rates.set(contender.name, Number(/([\d.]+) req\/s/.exec(report)?.[1]));
    return { requests };
  };
}

/** Sends the first of `requests`, and returns the response's head. Throws unless it matches `expected`. */
export function expectResponse(contender: Contender, requests: Requests, expected: RegExp): string {
  const { name, address, port } = contender;
  const { method, paths, headers } = withDefaults(requests);
  const options = headers.flatMap(([header, values]) => ["-H", `${header}: ${values[0]}`]);
  const url = `http://${address}:${port}${paths[0]}`;
  const command = ["curl", "-sS", "-D-", "-o/dev/null", "-X", method, ...options, url];
  const head = runClient(contender, command);
  if (!expected.test(head)) throw new Error(`${name}: expected ${expected} for ${url}:\n${head}`);
  return head;
}
