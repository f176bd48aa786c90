import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { withCase } from "#test/bench/control/figures.ts";
import { render } from "#test/bench/report/page.ts";
import { readResults } from "#test/bench/report/results.ts";
import { summaryOf } from "#test/bench/report/summary.ts";

test("separate runs add up in the page, in its order, and a repeated case replaces its part", () => {
  const layout = { intro: "Intro.", titles: ["A", "B"] };
  let page = "# Benchmarks\n";
  for (const [title, text] of ["B1", "A2", "B3"])
    page = withCase(page, layout, `${title}`, `${text}`);
  expect(page).toBe("# Benchmarks\n\n## The control plane\n\nIntro.\n\n### A\n\n2\n\n### B\n\n3\n");
});

test("the benchmark page and its chart match the saved results (npm run bench -- --render)", () => {
  for (const [path, text] of Object.entries(render(readResults())))
    expect(readFileSync(path, "utf8")).toBe(text);
});

test("the summary reports a loss exactly if the results have one", () => {
  const summaryAt = (ratio: number): string => {
    const row = { name: "upload", measure: "CPU", ours: ratio, peer: 1, ratio };
    const iperf = [row, { ...row, peerName: "baseline", must: 1 }];
    return summaryOf({ ...readResults(), cases: { iperf } }).join("\n");
  };
  expect(summaryAt(2)).toContain("than HAProxy for TCP upload (2.00 times). It misses 1 of");
  expect(summaryAt(2)).toContain("costs more for TCP upload");
  expect(summaryAt(0.5)).toContain("loses:** It misses 0 of");
  expect(summaryAt(0.5)).toContain("costs less for TCP upload");
});

test("the benchmark page names a failed case", () => {
  const page = render({ ...readResults(), cases: { iperf: [] } })["docs/benchmarks.md"];
  expect(page).toContain("failed or did not run:** iperf.");
});
