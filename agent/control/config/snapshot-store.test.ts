// Tests storing snapshots and their sources on disk, including damaged files.

import { afterAll, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { LogFields } from "#agent/base/log.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { writeDurably } from "#agent/io/atomic-file.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { type CompiledSources, DiskSnapshotStore, type Sources } from "./snapshot-store.ts";

const root = mkdtempSync(join(tmpdir(), "ironmesh-store-"));
afterAll(() => rmSync(root, { recursive: true }));

const snapshot: Snapshot = {
  epoch: 1,
  version: 7,
  trustDomain: "mesh.test",
  host: { name: "vm-1", identity: "", addresses: [] },
  workloads: [],
  services: [],
  clusters: [],
  endpoints: [],
  outboundPolicy: "allow_any",
};
const sources: Sources = {
  manifest: { payload: "{}", signature: "s", certificates: ["c"] },
  units: [{ hash: "h", body: "b" }],
};
const compiled: CompiledSources = { manifestHash: "m", snapshot, slots: [["k", 5]] };

let stateDir: string;
let logged: (LogFields | undefined)[];
let store: DiskSnapshotStore;
const open = (build = "1.0.0+a") =>
  new DiskSnapshotStore(
    { build },
    {
      files: stateFilesIn(stateDir),
      log: { ...SILENT_LOG, error: (_message, fields) => logged.push(fields) },
    },
  );
beforeEach(() => {
  stateDir = mkdtempSync(join(root, "state-"));
  logged = [];
  store = open();
});
const path = (name: string): string => join(stateDir, "snapshot", name);

test("a saved snapshot loads at the next start, and only its owner can read it", async () => {
  expect(await store.loadCompiled()).toBeUndefined();
  expect(await store.loadSources()).toBeUndefined();
  await store.save(sources, compiled);
  expect(await open().loadCompiled()).toEqual(compiled);
  expect(await open().loadSources()).toEqual(sources);
  expect(readdirSync(path("")).sort()).toEqual(["compiled.json", "sources.json"]);
  for (const name of readdirSync(path(""))) expect(statSync(path(name)).mode & 0o777).toBe(0o600);
  expect(logged).toEqual([]);
});

test("an agent of another build loads the sources but not the compiled snapshot", async () => {
  await store.save(sources, compiled);
  const updated = open("1.1.0");
  expect(await updated.loadCompiled()).toBeUndefined();
  expect(await updated.loadSources()).toEqual(sources);
});

test("an agent upgrade keeps the workloads' ports, which the kernel rules still use", async () => {
  expect(await store.loadPorts()).toEqual([]);
  const workloads = [
    { namespace: "default", name: "b", outboundPort: 14482, ports: [] },
    { namespace: "default", name: "a", outboundPort: 14481, ports: [] },
  ];
  const snapshot = { ...compiled.snapshot, workloads } as unknown as typeof compiled.snapshot;
  await store.save(sources, { ...compiled, snapshot });
  expect(await open("9.9.9").loadPorts()).toEqual([
    ["default/b", 14482],
    ["default/a", 14481],
  ]);
});

test("a truncated, altered or empty file is skipped and logged", async () => {
  await store.save(sources, compiled);
  const whole = readFileSync(path("compiled.json"), "utf8");
  const damaged = [whole.replace("vm-1", "vm-2"), "", "\n", "rubbish\n{}"];
  for (let end = 1; end < whole.length; end += 13) damaged.push(whole.slice(0, end));
  for (const text of damaged) {
    writeFileSync(path("compiled.json"), text);
    expect(await store.loadCompiled()).toBeUndefined();
  }
  expect(logged).toHaveLength(damaged.length);
  expect(logged[0]).toEqual({ path: path("compiled.json") });
  expect(await store.loadSources()).toEqual(sources);
});

test("the sources file is not accepted as the compiled file", async () => {
  await store.save(sources, compiled);
  writeFileSync(path("compiled.json"), readFileSync(path("sources.json")));
  expect(await store.loadCompiled()).toBeUndefined();
});

test("an interrupted write keeps the last good version, and its temporary file is removed", async () => {
  await store.save(sources, compiled);
  writeFileSync(path("sources.json.abc.draft"), "half a fi");
  expect(await open().loadSources()).toEqual(sources);
  expect(readdirSync(path("")).sort()).toEqual(["compiled.json", "sources.json"]);
});

test("a failed durable write throws and leaves no file behind", async () => {
  const blocked = join(stateDir, "file", "below");
  writeFileSync(join(stateDir, "file"), "");
  await expect(writeDurably(blocked, "text")).rejects.toThrow();
  expect(readdirSync(stateDir)).toEqual(["file"]);
});
