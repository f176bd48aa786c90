// Tests the stored mapping from containers to their cgroups.
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { ContainerCgroups } from "./container-cgroups.ts";

const directory = mkdtempSync(`${tmpdir()}/ironmesh-container-cgroups-`);
afterAll(() => rmSync(directory, { recursive: true }));
const open = () => new ContainerCgroups(directory, { unified: directory, netCls: undefined });

test("a container keeps its cgroup while its runtime or the agent restarts, until it ends or is renamed", () => {
  mkdirSync(`${directory}/one`);
  const cgroups = open();
  cgroups.update([["jobs", "one"]]);
  cgroups.update([]);
  expect([cgroups.of("jobs"), open().of("jobs")]).toEqual(["one", "one"]);
  cgroups.update([["renamed", "one"]]);
  expect([open().of("jobs"), open().of("renamed")]).toEqual([undefined, "one"]);
  rmSync(`${directory}/one`, { recursive: true });
  expect(cgroups.of("renamed")).toBeUndefined();
});
