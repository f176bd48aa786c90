// Tests deleting empty tables and reading their state, in a network namespace of the test.
import { expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { resolve } from "node:path";

import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

const privilegedTest = test.skipIf(isSkipped("nftables over netlink", NEEDS_PRIVILEGES));

const SCRIPT = `
import { execFileSync } from "node:child_process";
import { deleteEmptyTable, isDormant } from ${JSON.stringify(resolve("agent/os/netlink/nft-tables.ts"))};
const nft = (command) => execFileSync("nft", [command], { encoding: "utf8" });
const table = { family: "ip", table: "nat" };
const after = (command) => {
  nft(command);
  return [isDormant(table), deleteEmptyTable(table, ["OUTPUT"]), nft("list chains").includes("OUTPUT")];
};
console.log(JSON.stringify([
  after("table ip nat { chain OUTPUT { type nat hook output priority -100; accept; }; }"),
  after("flush table ip nat; add chain ip nat other"),
  after("add table ip nat { flags dormant; }"),
  after("delete chain ip nat other"),
  nft("list tables"),
]));
`;

privilegedTest("a table is not deleted if it gained a rule or a chain since its listing", () => {
  const args = ["-n", process.execPath, "-e", SCRIPT];
  const { stdout, stderr } = spawnSync("unshare", args, { encoding: "utf8" });
  expect(stderr).toBe("");
  expect(JSON.parse(stdout)).toEqual([
    [false, false, true],
    [false, false, true],
    [true, false, true],
    [true, true, false],
    "",
  ]);
});
