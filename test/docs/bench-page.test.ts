import { expect, test } from "bun:test";
import { withCase } from "../bench/control/figures.ts";

test("separate runs add up in the page, in its order, and a repeated case replaces its part", () => {
  const layout = { intro: "Intro.", titles: ["A", "B"] };
  let page = "# Benchmarks\n";
  for (const [title, text] of ["B1", "A2", "B3"])
    page = withCase(page, layout, `${title}`, `${text}`);
  expect(page).toBe("# Benchmarks\n\n## The control plane\n\nIntro.\n\n### A\n\n2\n\n### B\n\n3\n");
});
