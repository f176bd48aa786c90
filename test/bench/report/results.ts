// The saved results of `npm run bench`, from which the page and its chart are rendered.
import { readFileSync, writeFileSync } from "node:fs";
import { cpus, loadavg, release } from "node:os";
import type { Pace } from "#test/bench/cases/load-cases.ts";
import type { Row } from "#test/bench/table.ts";

export const RESULTS_FILE = "docs/development/benchmark-results.json";

export interface Results {
  readonly date: string;
  readonly machine: string;
  readonly versions: string;
  /** Over the minute before the run. */
  readonly loadAverage: number;
  readonly pace: Pace;
  /** The rows of each case. A case that failed or did not run has none. */
  readonly cases: { [name: string]: readonly Row[] };
  /** The cases whose rows come from a later run. */
  readonly repeated: string[];
}

const VERSION_COMMANDS = {
  HAProxy: "haproxy -v",
  Envoy: '"$IRONMESH_ENVOY" --version | cut -d: -f2',
  nginx: "nginx -v 2>&1",
  Redis: "ls .cache/peers/redis-server_*",
  PostgreSQL: "ls .cache/peers/postgresql-client*",
  iperf: "iperf3 -v",
  Deno: '"$IRONMESH_DENO" --version',
};

export function newResults(names: readonly string[], pace: Pace): Results {
  const versions = Object.entries(VERSION_COMMANDS).map(([name, command]) => {
    const output = Bun.spawnSync(["sh", "-c", command]).stdout.toString();
    return `${name} ${/\d+(\.\d+)+/.exec(output)?.[0] ?? "unknown"}`;
  });
  return {
    date: new Date().toISOString().slice(0, 10),
    machine: `${cpus().length} cores (${cpus()[0]?.model.trim()}), Linux ${release().split("-")[0]}`,
    versions: [...versions, `Bun ${Bun.version}`].join(", "),
    loadAverage: loadavg()[0] ?? 0,
    pace,
    cases: Object.fromEntries(names.map((name) => [name, []])),
    repeated: [],
  };
}

export const readResults = (): Results => JSON.parse(readFileSync(RESULTS_FILE, "utf8"));

/** Writes one row a line, with five significant digits. */
export function writeResults(results: Results): void {
  const text = JSON.stringify(results, (_, value) =>
    typeof value === "number" ? Number(value.toPrecision(5)) : value,
  );
  writeFileSync(RESULTS_FILE, `${text.replaceAll('{"name"', '\n{"name"')}\n`);
}

/** Selects a case's first row against this peer whose name and measure contain `text`. */
export type Selector = readonly [caseName: string, peerName: string, text?: string];

export const rowOf = ({ cases }: Results, [name, peer, text = ""]: Selector): Row | undefined =>
  cases[name]?.find(
    (row) => (row.peerName ?? "haproxy") === peer && `${row.name}: ${row.measure}`.includes(text),
  );
