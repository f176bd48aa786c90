import { expect, test } from "bun:test";
import { globSync } from "node:fs";
import { files } from "./jobs.ts";
import { REPEATS } from "./repeats.ts";
import type { Stage } from "./runner.ts";
import { changedRepeats, TIERS } from "./tiers.ts";

const filesOf = (stages: readonly Stage[]): string[] =>
  stages
    .flat()
    .flatMap(({ jobs }) => jobs)
    .flatMap((job) => ("tests" in job ? job.tests : []))
    .map((path) => path.slice("./".length));

test("the full or the large tier runs each test file", () => {
  const covered = new Set([...filesOf(TIERS.full()), ...filesOf(TIERS.large())]);
  const all = globSync("{agent,registry,cli,systemd,test}/**/*.test.ts", {
    exclude: ["**/node_modules"],
  });
  expect(all.filter((file) => !covered.has(file))).toEqual([]);
});

/** Each of these was the first to find a fault of the product. The commits mend those faults. */
const HAVE_CAUGHT_FAULTS = {
  "test/deno/suites": "999b7c549",
  "test/e2e/demo/demo": "08d944955",
  "test/e2e/faults/twin": "c1aec6cd6 c87b05315",
  "test/e2e/hosts/containers": "f3d799af1",
  "test/e2e/security/port-access-fuzz": "e17d90c00 5e1935e14",
  "test/fuzz/*": "c7b125d38 9059f5f22 e80d220c0",
  "test/simulation/world/world": "a6bb475cb 811fe85fb 674f1b2b2",
  "test/vm/ansible": "c8ab3653d",
  "test/vm/containers": "d85a62c43",
  "test/vm/first-boot": "5c6e76ae8",
  "test/vm/first-steps": "29eb79e62",
};

test("the full tier keeps each test that has caught a fault", () => {
  const full = filesOf(TIERS.full());
  expect(files(...Object.keys(HAVE_CAUGHT_FAULTS)).filter((file) => !full.includes(file))).toEqual(
    [],
  );
});

test("each pattern of covered code matches a file", () => {
  const patterns = new Set(REPEATS.flatMap(({ covers }) => covers));
  expect([...patterns].filter((pattern) => globSync(pattern).length === 0)).toEqual([]);
});

test.each([
  ["registry/sources/mesos/mesos.ts", "test/e2e/platforms/mesos", "test/e2e/platforms/nomad"],
  ["agent/redirect/plan/plan.ts", "test/netns/guard", "test/deno/mesh-traffic"],
  ["agent/os/loop/loop.ts", "test/deno/mesh-traffic", "test/netns/guard"],
  ["test/e2e/vault/mesh.test.ts", "test/e2e/vault/mesh", "test/e2e/vault/renewal"],
])("a change of %s selects %s, and not %s", (path, selected, other) => {
  const chosen = filesOf(changedRepeats([path]));
  expect(chosen).toContain(`${selected}.test.ts`);
  expect(chosen).not.toContain(`${other}.test.ts`);
});

test("a change of the README selects no repeat", () => {
  expect(filesOf(changedRepeats(["README.md"]))).toEqual([]);
});
