import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { withCase } from "#test/bench/control/figures.ts";
import { render } from "#test/bench/report/page.ts";
import { readResults } from "#test/bench/report/results.ts";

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

test("the pages report a loss exactly if the results have one", () => {
  const pageAt = (ratio: number, path: string) => {
    const row = { name: "upload", measure: "CPU", ours: ratio, peer: 1, ratio };
    const iperf = [row, { ...row, peerName: "baseline", must: 1 }];
    return render({ ...readResults(), cases: { iperf } })[path];
  };
  expect(pageAt(2, "docs/benchmarks.md")).toContain("than HAProxy for TCP upload (2.00 times).");
  expect(pageAt(0.5, "docs/benchmarks.md")).not.toContain("loses");
  const targets = "docs/development/benchmark-targets.md";
  expect(pageAt(2, targets)).toContain("misses 1 of");
  expect(pageAt(2, targets)).toMatch(/TCP upload .*\| more/);
  expect(pageAt(0.5, targets)).toContain("misses 0 of");
  expect(pageAt(0.5, targets)).toMatch(/TCP upload .*\| less/);
});

test("the users' benchmark page has no targets and no baseline", () => {
  const page = readFileSync("docs/benchmarks.md", "utf8");
  expect(page.match(/\b(must|goal|target|baseline)s?\b/gi)).toBeNull();
});

test("the benchmark page names a failed case", () => {
  const page = render({ ...readResults(), cases: { iperf: [] } })["docs/benchmarks.md"];
  expect(page).toContain("failed or did not run:** iperf.");
});
