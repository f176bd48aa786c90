import { expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { CASES } from "#test/bench/case-list.ts";
import { CONTROL_CASES } from "#test/bench/control/figures.ts";
import { render } from "#test/bench/report/page.ts";
import { readResults, recordCase } from "#test/bench/report/results.ts";

const PAGE = "docs/benchmarks.md";
const upload = (ours: number) => ({
  run: "a later run",
  rows: [
    {
      name: "Upload",
      measure: "CPU ms",
      ours,
      peer: { name: "HAProxy", value: 1, ratios: [ours] },
    },
  ],
});

test("the benchmark page and its charts match the recorded results (npm run bench -- --render)", () => {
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
  expect(render(results)[PAGE]).toContain("- **iperf:** a later run.");
});

test("the benchmark page reports a loss exactly if the results have one", () => {
  expect(render({ iperf: upload(2) })[PAGE]).toContain("- Upload: CPU, 2.00 times");
  expect(render({ iperf: upload(0.5) })[PAGE]).not.toContain("costs more");
});

test("the benchmark page names a case without results", () => {
  expect(render({})[PAGE]).toContain("**Not measured:** deno.");
});
