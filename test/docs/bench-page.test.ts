import { expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { CASES } from "#test/bench/case-list.ts";
import { CONTROL_CASES } from "#test/bench/control/figures.ts";
import { render } from "#test/bench/report/page.ts";
import { readResults, recordCase } from "#test/bench/report/results.ts";

const PAGE = "docs/benchmarks.md";
const upload = (ours: number) => ({
  run: "2030-01-02; 8 cores (a later machine); load average 0.1; 7 rounds",
  rows: [
    {
      name: "Upload",
      measure: "CPU ms",
      ours,
      peer: { name: "HAProxy", value: 1, ratios: [ours] },
    },
  ],
});

test("the benchmark page and its chart match the recorded results (npm run bench -- --render)", () => {
  for (const [path, text] of Object.entries(render(readResults())))
    expect(readFileSync(path, "utf8")).toBe(text);
});

test("each recorded benchmark result belongs to exactly one case", () => {
  const names = [...Object.keys(CASES), ...CONTROL_CASES];
  for (const recorded of Object.keys(readResults()))
    expect(names.filter((name) => name === recorded)).toEqual([recorded]);
});

test("a partial benchmark run replaces only its cases, and the page names that run", () => {
  using stack = new DisposableStack();
  const directory = mkdtempSync(`${tmpdir()}/ironmesh-results-`);
  stack.defer(() => rmSync(directory, { recursive: true }));
  const file = `${directory}/results.json`;
  writeFileSync(file, JSON.stringify(readResults()));
  const results = recordCase("iperf", upload(2), file);
  expect(results).toEqual({ ...readResults(), iperf: upload(2) });
  expect(render(results)[PAGE]).toContain("- 8 cores (a later machine), 2030-01-02: `iperf`.");
});

test("the benchmark page reports a loss exactly if the results have one", () => {
  expect(render({ iperf: upload(2) })[PAGE]).toContain(
    "- **CPU, against HAProxy:** Upload (2.00).",
  );
  expect(render({ iperf: upload(0.5) })[PAGE]).not.toContain("against HAProxy:**");
});

test("the benchmark page reports losses of cases and measures that its tables omit", () => {
  const row = (name: string, measure: string, ratio: number) => ({
    name,
    measure,
    ours: ratio,
    peer: { name: "Envoys", value: 1, ratios: [ratio] },
  });
  const rows = [
    row("Old", "p99 ms", 1.5),
    row("Older", "p90 ms added", 3),
    row("Old", "memory MB", 2),
    row("Old", "Mbit/s", 0.5),
    row("Older", "Mbit/s", 2),
    row("Old, 20 requests/s", "requests/s", 0.99),
  ];
  expect(render({ aged: { run: "", rows } })[PAGE]).toContain(
    [
      "- **Memory, against Envoy:** Old (2.00).",
      "- **Latency, against Envoy:** Older (p90, 3.00); Old (p99, 1.50).",
      "- **Throughput, against Envoy:** Old (0.50).\n\n",
    ].join("\n"),
  );
});

test("the table of commands has a column for each mesh size, with the costlier shape or a failure", () => {
  const mesh = (title: string, cli: number, server: number, wait: number) => [
    { name: `get all: ${title}`, measure: "CLI CPU ms", ours: cli },
    { name: `get all: ${title}`, measure: "server CPU ms", ours: server },
    { name: `these commands: ${title}`, measure: "longest wait of /healthz, CPU ms", ours: wait },
  ];
  const rows = [
    ...mesh("10000 Workloads, flat", 900, 2_000, 400),
    ...mesh("200 Workloads, flat", 100, 30, 5),
    ...mesh("10000 Workloads, teams", 950, Number.NaN, 300),
    ...mesh("200 Workloads, teams", 90, 40, 6),
  ];
  const recorded = JSON.parse(JSON.stringify({ commands: { run: "", rows } }));
  expect(render(recorded)[PAGE]).toContain(
    [
      "| Workloads | 200 | 10,000 |",
      "| --- | --- | --- |",
      "| get all: CLI / server | 100 / 40 | 950 / failed |",
      "| these commands: longest wait of /healthz | 6 | 400 |\n\n",
    ].join("\n"),
  );
});

test("each sentence of the benchmark page finds its rows in the recorded results", () => {
  expect(render(readResults())[PAGE]).not.toMatch(/\(not measured\)|NaN|undefined/);
});

test("the benchmark page names a case without results", () => {
  expect(render({})[PAGE]).toContain("**Not measured:** deno.");
});
