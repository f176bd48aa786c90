import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { isCgroupPath } from "../../base/net/cgroup-path.ts";
import { readCgroup } from "./cgroup.ts";

const netCls = mkdtempSync(`${tmpdir()}/ironmesh-cgroups-`);
afterAll(() => rmSync(netCls, { recursive: true }));

test("a cgroup of version 1 counts only with a class id of its own", () => {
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
  "%j never reaches a firewall command",
  (path) => expect(isCgroupPath(path)).toBe(false),
);
