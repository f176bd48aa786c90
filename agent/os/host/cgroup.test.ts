// Tests reading cgroups and validating their paths.
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { isCgroupPath } from "#agent/contracts/hosts/cgroup-path.ts";
import { readCgroup } from "./cgroup.ts";

const netCls = mkdtempSync(`${tmpdir()}/ironmesh-cgroups-`);
afterAll(() => rmSync(netCls, { recursive: true }));

test("a cgroup v1 is usable only with its own net_cls class id", () => {
  for (const [path, classId] of Object.entries({
    m: 7,
    "m/own": 8,
    "m/inherited": 7,
    "m/none": 0,
  })) {
    mkdirSync(`${netCls}/${path}`);
    writeFileSync(`${netCls}/${path}/net_cls.classid`, `${classId}\n`);
  }
  const found = ["m/own", "m/inherited", "m/none", "m/gone"].map((path) =>
    readCgroup(path, { unified: undefined, netCls }),
  );
  expect(found).toEqual([{ is: "class", classId: 8 }, undefined, undefined, undefined]);
});

test.each(["", "/mesos", "mesos/../x", "a b", 'a"', "a\n-j ACCEPT", "-x", "a//b"])(
  "the cgroup path %j is rejected before it reaches a firewall command",
  (path) => expect(isCgroupPath(path)).toBe(false),
);
