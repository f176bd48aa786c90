// Tests that no command reads a file or standard input beyond its limit.
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { readStreamText } from "#agent/io/bounded-file.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-input-"));
afterAll(() => rmSync(directory, { recursive: true }));

const IMPORT_CONSUL = "resource import consul --default-policy deny -f";

test.each([
  ["apply -f", "67108864 bytes"],
  ["resource import envoyfilter -f", "67108864 bytes"],
  [IMPORT_CONSUL, "67108864 bytes"],
  ["resource secret create -f", "67108864 bytes"],
  ["resource plugin test a.lua --samples", "4194304 bytes"],
  ["check --token-file", "4194304 bytes"],
  ["agent --check-config", "65536 bytes"],
])("`%s` refuses a file without an end", async (command, limit) => {
  expect((await meshctl([...command.split(" "), "/dev/zero"])).err).toContain(limit);
});

test("a stream without an end is refused", async () => {
  async function* endless() {
    for (;;) yield new Uint8Array(65_536);
  }
  await expect(readStreamText(endless(), "it")).rejects.toThrow("more than 4194304 bytes");
});

test("the files of a command share one limit", async () => {
  const file = join(directory, "half.yaml");
  writeFileSync(file, "");
  truncateSync(file, 33 * 1_048_576);
  const { err } = await meshctl(["apply", "-f", file, "-f", file]);
  expect(err).toContain("the files have more than 67108864 bytes");
});

test("Consul's entries have limits in JSON and in HCL", async () => {
  for (const [stdin, limit] of [
    [`[${"{},".repeat(50_000)}{}]`, "more than 50000 items"],
    ["Sources {}\n".repeat(100_001), "more than 100000 values"],
  ] as const)
    expect((await meshctl([...IMPORT_CONSUL.split(" "), "-"], { stdin })).err).toContain(limit);
});
