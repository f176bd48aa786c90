// Tests reading the stored snapshot from outside the agent.

import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, truncateSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ConfigUnit, Manifest, UnitBody } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { writeHostState } from "#agent/control/state/host-state.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { ConfigApplier, loadCompiler } from "./applier.ts";
import { DiskSnapshotStore } from "./snapshot-store.ts";
import { readStoredSnapshot } from "./stored-snapshot.ts";

const stateDir = mkdtempSync(join(tmpdir(), "stored-snapshot-"));
afterAll(() => rmSync(stateDir, { recursive: true }));

const unitOf = (hash: string, body: UnitBody): ConfigUnit => ({ hash, body: JSON.stringify(body) });
const UNITS = [
  unitOf("mesh", {
    is: "mesh",
    mesh: { trustDomain: "mesh.test", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
  }),
  unitOf("shop", {
    is: "resource",
    resource: {
      apiVersion: "ironmesh.dev/v1",
      kind: "Workload",
      metadata: { name: "shop", namespace: "default" },
      spec: {
        hosts: ["vm-1"],
        serviceAccount: "shop",
        process: { uid: 1001 },
        services: [{ name: "shop", ports: [{ port: 8080, protocol: "HTTP" }] }],
      },
    },
  }),
];

/** Writes the state directory as an agent of `build` would. */
async function serve(build: string): Promise<void> {
  const applier = new ConfigApplier(
    { host: "vm-1", slotFirst: 0, slotCapacity: 1_000 },
    {
      store: new DiskSnapshotStore({ build }, { files: stateFilesIn(stateDir), log: SILENT_LOG }),
      compile: loadCompiler,
      hostAddresses: () => [],
      clearSlots() {},
      onSnapshot() {},
      log: SILENT_LOG,
    },
  );
  const units = UNITS.map(({ hash }) => hash);
  const manifest: Manifest = { epoch: 1, version: 7, host: "vm-1", units, issuedAtMs: 0 };
  const signed = { payload: JSON.stringify(manifest), signature: "", certificates: [] };
  const arrived = new Map(UNITS.map((unit) => [unit.hash, unit]));
  expect(await applier.accept(manifest, signed, arrived)).toMatchObject({ ok: true });
  await applier.flush();
}

test("after an upgrade and a reboot, the redirect can still read the last good version", async () => {
  await writeHostState(stateDir, {
    host: "vm-1",
    trustDomain: "mesh.test",
    servers: [],
    joinedAtMs: 0,
  });
  await serve("0.1.0+old");
  const directory = join(stateDir, "snapshot");
  const files = (): readonly string[] =>
    readdirSync(directory).map((name) => `${name} ${readFileSync(join(directory, name), "utf8")}`);
  const before = files();
  const read = (build: string) =>
    readStoredSnapshot(
      { build, addresses: [] },
      { files: stateFilesIn(stateDir), log: SILENT_LOG },
    );
  const [same, later] = [await read("0.1.0+old"), await read("0.1.0+new")];
  expect(same?.workloads.map(({ ports }) => ports.map(({ appPort }) => appPort))).toEqual([[8080]]);
  expect(later?.workloads).toEqual(same?.workloads ?? []);
  expect(later?.version).toBe(7);
  // The files belong to the agent, which may be writing them.
  expect(files()).toEqual(before);
});

test("a host that never had a version has no rules, and a host that lost it closes its ports", async () => {
  const read = () =>
    readStoredSnapshot(
      { build: "1", addresses: [] },
      { files: stateFilesIn(stateDir), log: SILENT_LOG },
    );
  const ports = async () =>
    (await read())?.workloads.flatMap((one) =>
      one.ports.map((port) => `${port.appPort} ${port.mtls}`),
    );
  for (const name of readdirSync(stateDir)) rmSync(join(stateDir, name), { recursive: true });
  expect(await read()).toBeUndefined();
  await stateFilesIn(stateDir).store("guarded-ports/tcp-7000", ""); // no longer declared
  await serve("1");
  expect(await ports()).toEqual(["8080 permissive"]);
  await writeHostState(stateDir, { host: "vm-1", trustDomain: "", servers: [], joinedAtMs: 0 });
  for (const name of ["sources", "compiled"]) truncateSync(join(stateDir, `snapshot/${name}.json`));
  expect(await ports()).toEqual(["8080 strict"]);
  truncateSync(join(stateDir, "host.json"));
  expect(await ports()).toEqual(["8080 strict"]);
  rmSync(join(stateDir, "snapshot"), { recursive: true });
  expect(await ports()).toEqual(["8080 strict"]);
});
