import { expect, test } from "bun:test";
import { globSync } from "node:fs";
import { TIERS } from "./tiers.ts";

const filesOf = (tier: keyof typeof TIERS): string[] =>
  TIERS[tier]()
    .flat()
    .flatMap(({ jobs }) => jobs)
    .flatMap((job) => ("tests" in job ? job.tests : []));

test("the full or the large tier runs each test file", () => {
  const covered = new Set([...filesOf("full"), ...filesOf("large")]);
  const all = globSync("{agent,registry,cli,systemd,test}/**/*.test.ts", {
    exclude: ["**/node_modules"],
  });
  expect(all.filter((file) => !covered.has(`./${file}`))).toEqual([]);
});
