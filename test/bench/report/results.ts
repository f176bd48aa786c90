// The recorded results of `npm run bench` and `npm run bench:control`, from which the page is rendered.
import { readFileSync, writeFileSync } from "node:fs";
import { cpus, loadavg, release } from "node:os";
import type { Row } from "#test/bench/table.ts";

export const RESULTS_FILE = "docs/development/benchmark-results.json";

export interface RecordedCase {
  /** The date, machine and settings of the measurement. */
  readonly run: string;
  readonly rows: readonly Row[];
}

export type Results = { readonly [caseName: string]: RecordedCase };

const VERSION_COMMANDS = {
  HAProxy: "haproxy -v",
  Envoy: '"$IRONMESH_ENVOY" --version | cut -d: -f2',
  nginx: "nginx -v 2>&1",
  Redis: "ls .cache/peers/redis-server_*",
  PostgreSQL: "ls .cache/peers/postgresql-client*",
  iperf: "iperf3 -v",
  Deno: '"$IRONMESH_DENO" --version',
};

export function peerVersions(): string {
  const versions = Object.entries(VERSION_COMMANDS).map(([name, command]) => {
    const output = Bun.spawnSync(["sh", "-c", command]).stdout.toString();
    return `${name} ${/\d+(\.\d+)+/.exec(output)?.[0] ?? "unknown"}`;
  });
  return [...versions, `Bun ${Bun.version}`].join(", ");
}

/** Call it before the run, because it reads the load average. */
export function describeRun(settings: string): string {
  const machine = `${cpus().length} cores (${cpus()[0]?.model.trim()}), Linux ${release().split("-")[0]}`;
  return `${new Date().toISOString().slice(0, 10)}; ${machine}; load average ${loadavg()[0]?.toFixed(1)}; ${settings}`;
}

export const readResults = (file = RESULTS_FILE): Results => JSON.parse(readFileSync(file, "utf8"));

/** Replaces one case, and returns all. Writes one row a line, with five significant digits. */
export function recordCase(name: string, recorded: RecordedCase, file = RESULTS_FILE): Results {
  const text = JSON.stringify({ ...readResults(file), [name]: recorded }, (_, value) =>
    typeof value === "number" ? Number(value.toPrecision(5)) : value,
  );
  writeFileSync(file, `${text.replace(/(?<!:)\{"name"|"[\w-]+":\{"run"/g, "\n$&")}\n`);
  return readResults(file);
}
