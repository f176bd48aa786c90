// Tests reading /etc/hosts.
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { HostsFile } from "./hosts-file.ts";

test("a hosts file gives every address of a name or alias, ignores comments, and is read again after a change", () => {
  const directory = mkdtempSync(`${tmpdir()}/ironmesh-hosts-`);
  const path = `${directory}/hosts`;
  const file = new HostsFile(path);
  expect(file.addressesOf("db")).toEqual([]);
  writeFileSync(path, "# 10.0.0.9 db\n 10.0.0.1\tdb.corp DB # old\r\nfd00::1 db\n");
  expect(file.addressesOf("db")).toEqual(["10.0.0.1", "fd00::1"]);
  expect(file.addressesOf("old")).toEqual([]);
  writeFileSync(path, "10.0.0.2 db\n");
  expect(file.addressesOf("db")).toEqual(["10.0.0.2"]);
  rmSync(directory, { recursive: true });
});
