// Tests reading resolv.conf, nsswitch.conf and the servers of systemd-resolved.
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { readHostResolvers } from "./host-resolvers.ts";

const directory = mkdtempSync(join(tmpdir(), "im-resolvers-"));
afterAll(() => rmSync(directory, { recursive: true }));

function read(files: { resolvConf?: string; nsswitch?: string; ofResolved?: string }) {
  const at = (name: keyof typeof files): string => {
    const path = join(directory, name);
    rmSync(path, { force: true });
    if (files[name] !== undefined) writeFileSync(path, files[name]);
    return path;
  };
  return readHostResolvers({
    resolvConf: at("resolvConf"),
    nsswitch: at("nsswitch"),
    ofResolved: at("ofResolved"),
  });
}

test("resolvers and search domains are read as glibc does: three servers, and the last line of domains", () => {
  const resolvConf = `# one\nnameserver 10.0.0.1\nnameserver nonsense\nsearch old.example
nameserver 10.0.0.2\nnameserver fd00::1\nnameserver 10.0.0.4\nsearch Corp.example. lab.example\n`;
  expect(read({ resolvConf })).toEqual({
    listed: ["10.0.0.1", "10.0.0.2", "fd00::1"],
    ofResolved: [],
    searchDomains: ["corp.example", "lab.example"],
  });
  expect(read({ resolvConf: "nameserver 127.0.0.53\nsearch .\n" }).searchDomains).toEqual([]);
});

test("the servers of systemd-resolved count if programs use it, through NSS or its stub", () => {
  const files = {
    resolvConf: "nameserver 127.0.0.53\nsearch .\n",
    ofResolved: "nameserver 10.0.0.1\nnameserver fe80::1%2\nsearch corp.example\n",
  };
  const viaNss = read({ ...files, nsswitch: "hosts: files resolve [!UNAVAIL=return] dns\n" });
  expect(viaNss).toMatchObject({ ofResolved: ["10.0.0.1"], searchDomains: ["corp.example"] });
  const nsswitch = "hosts: files dns\n";
  expect(read({ ...files, nsswitch }).ofResolved).toEqual(["10.0.0.1"]);
  const resolvConf = "nameserver 10.0.0.2\n";
  expect(read({ ...files, nsswitch, resolvConf }).ofResolved).toEqual([]);
});
