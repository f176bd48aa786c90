// Tests the stored mapping from containers to their cgroups.

import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { ContainerCgroups } from "./container-cgroups.ts";

const directory = mkdtempSync(`${tmpdir()}/ironmesh-container-cgroups-`);
afterAll(() => rmSync(directory, { recursive: true }));
const open = (files = stateFilesIn(directory)) =>
  new ContainerCgroups(files, { unified: directory, netCls: undefined });

test("a container keeps its cgroup while its runtime or the agent restarts, until it ends or is renamed", async () => {
  mkdirSync(`${directory}/one`);
  const files = stateFilesIn(directory);
  const cgroups = open(files);
  cgroups.update([["jobs", "one"]]);
  cgroups.update([]);
  await files.flush();
  expect([cgroups.of("jobs"), open().of("jobs")]).toEqual(["one", "one"]);
  cgroups.update([["renamed", "one"]]);
  await files.flush();
  expect([open().of("jobs"), open().of("renamed")]).toEqual([undefined, "one"]);
  rmSync(`${directory}/one`, { recursive: true });
  expect(cgroups.of("renamed")).toBeUndefined();
});
