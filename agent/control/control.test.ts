// Tests the modules that an agent loads at startup, and its startup errors.

import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { startControl } from "./control.ts";

/**
 * Returns the packages that `file` imports statically, directly or indirectly. Type imports are
 * excluded.
 */
async function loadedAtStart(file: string, seen = new Set<string>()): Promise<Set<string>> {
  const transpiler = new Bun.Transpiler({ loader: "ts" });
  const packages = new Set<string>();
  const waiting = [file];
  for (let path = waiting.pop(); path !== undefined; path = waiting.pop()) {
    if (seen.has(path)) continue;
    seen.add(path);
    for (const { kind, path: target } of transpiler.scanImports(await Bun.file(path).text())) {
      if (kind !== "import-statement") continue;
      if (/^[.#]/.test(target)) waiting.push(Bun.resolveSync(target, dirname(path)));
      else packages.add(target);
    }
  }
  return packages;
}

test("agent startup loads no ASN.1, schemas or compiler, which would cost 60 ms and 20 MB", async () => {
  const packages = [...(await loadedAtStart(join(import.meta.dir, "control.ts")))];
  expect(packages.filter((name) => !name.startsWith("node:")).sort()).toEqual([]);
});

test("the agent, worker and CLI entry points load only the packages of the data path", async () => {
  const atStart = async (file: string): Promise<string[]> => {
    const packages = [...(await loadedAtStart(join(import.meta.dir, "../..", file)))];
    return packages.filter((name) => !/^(?:node|bun):/.test(name)).sort();
  };
  expect(await atStart("agent/main.ts")).toEqual([]);
  // The data path needs these for DNS, CIDR blocks and RE2 route matches.
  expect(await atStart("agent/thread/worker.ts")).toEqual(["dns-packet", "ipaddr.js", "re2js"]);
  expect(await atStart("cli/main.ts")).toEqual([]);
  expect(await atStart("cli/options/agent-options.ts")).toEqual([]);
});

test("only the evaluator loads the CEL library, so a host without expressions never does", async () => {
  for (const file of [
    "thread/compiler.ts",
    "observe/logs/access-outputs.ts",
    "control/admin/tap.ts",
  ])
    expect([file, ...(await loadedAtStart(join(import.meta.dir, "..", file)))]).not.toContain(
      "@bufbuild/cel",
    );
});

test("agent startup loads no large runtime module, each of which delays traffic by 3 to 13 ms", async () => {
  const packages = await loadedAtStart(join(import.meta.dir, "../main.ts"));
  expect([...packages].filter((name) => /^(?:node|bun):/.test(name)).sort()).toEqual([
    "node:fs",
    "node:fs/promises",
    "node:os",
    "node:path",
  ]);
});

test("startup fails with a clear error if the host has not joined or its state is damaged", async () => {
  const stateDir = mkdtempSync(join(tmpdir(), "ironmesh-control-"));
  const start = () =>
    startControl(
      { agentVersion: "1", slotFirst: 0, slotCapacity: 100 },
      {
        clock: { nowMs: () => 0, wallMs: () => 0 },
        timers: { after: () => ({ cancel() {} }) },
        files: stateFilesIn(stateDir),
        random: new SeededRandom(1),
        log: SILENT_LOG,
        hostAddresses: () => [],
        portConflicts: () => [],
        clearSlots() {},
        slots: new SharedSlots(new ArrayBuffer(64)),
        series: () => [],
        onKeys() {},
        onSnapshot() {},
      },
    );
  await expect(start()).rejects.toThrow(/meshctl join -/);
  const host = {
    host: "vm-1",
    trustDomain: "mesh.test",
    servers: ["https://127.0.0.1:1"],
    joinedAtMs: 0,
  };
  writeFileSync(join(stateDir, "host.json"), JSON.stringify(host));
  await expect(start()).rejects.toThrow(/trust.json is missing or damaged/);
  writeFileSync(join(stateDir, "host.json"), '{"host":');
  await expect(start()).rejects.toThrow(/host.json is damaged/);
  rmSync(stateDir, { recursive: true });
});
