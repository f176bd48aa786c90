// Tests how the agent validates, compiles, applies and stores config versions.
import { beforeEach, expect, test } from "bun:test";
import type { ConfigUnit, Manifest, SignedManifest, UnitBody } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { Problem } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { pendingUnits } from "#test/support/server/pending-units.ts";
import { ConfigApplier } from "./applier.ts";
import type { CompiledSources, SnapshotStore, Sources } from "./snapshot-store.ts";

const unitOf = (hash: string, body: UnitBody): ConfigUnit => ({ hash, body: JSON.stringify(body) });
const MESH = unitOf("mesh", {
  is: "mesh",
  mesh: { trustDomain: "mesh.test", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
});
const EMPTY = unitOf("empty", { is: "endpoints", service: "a.default.mesh", endpoints: [] });

function versionOf(
  epoch: number,
  version: number,
  units: readonly string[],
): [Manifest, SignedManifest] {
  const manifest = { epoch, version, host: "vm-1", units, issuedAtMs: 0 };
  return [manifest, { payload: JSON.stringify(manifest), signature: "", certificates: [] }];
}
const arrived = (...units: readonly ConfigUnit[]) =>
  new Map(units.map((unit) => [unit.hash, unit]));

class World {
  stored: { sources: Sources; compiled: CompiledSources } | undefined;
  compiledAnew = 0;
  problems: Problem[] = [];
  /** While set, writes wait for it. */
  disk: Promise<void> | undefined;
  saves = 0;
  readonly ran: Snapshot[] = [];

  readonly store: SnapshotStore = {
    save: async (sources, compiled) => {
      await this.disk;
      this.saves++;
      this.stored = { sources, compiled };
    },
    loadCompiled: async () => this.stored?.compiled,
    loadPorts: async () => [],
    loadSources: async () => this.stored?.sources,
  };

  open(): ConfigApplier {
    return new ConfigApplier(
      { host: "vm-1", slotFirst: 0, slotCapacity: 100 },
      {
        store: this.store,
        compile: (input) => {
          this.compiledAnew++;
          return { ...compile(input), problems: this.problems };
        },
        hostAddresses: () => [],
        clearSlots() {},
        onSnapshot: (snapshot) => void this.ran.push(snapshot),
        steps: { evaluate: async () => "pending", update() {} },
        log: SILENT_LOG,
      },
    );
  }

  get versions(): string[] {
    return this.ran.map(({ epoch, version }) => `${epoch}.${version}`);
  }
}

let world: World;
let applier: ConfigApplier;
beforeEach(() => {
  world = new World();
  applier = world.open();
});

test("a version with all its units is compiled, applied and stored", async () => {
  expect((await applier.accept(...versionOf(1, 5, ["mesh"]), arrived(MESH))).ok).toBe(true);
  await applier.flush();
  expect(world.versions).toEqual(["1.5"]);
  expect(applier.unitHashes).toEqual(["mesh"]);
  expect(world.stored?.sources.units).toEqual([MESH]);
});

test("units of the running version need not be sent again", async () => {
  await applier.accept(...versionOf(1, 5, ["mesh"]), arrived(MESH));
  expect((await applier.accept(...versionOf(1, 6, ["mesh", "empty"]), arrived(EMPTY))).ok).toBe(
    true,
  );
  expect(applier.unitHashes).toEqual(["mesh", "empty"]);
});

test("a version with a missing unit is not applied", async () => {
  const refused = await applier.accept(...versionOf(1, 5, ["mesh", "empty"]), arrived(MESH));
  expect(refused).toEqual({ ok: false, error: { is: "unit_missing", count: 1 } });
  expect(world.ran).toEqual([]);
});

test("a lower version is refused unless the epoch rises, and a lower epoch always", async () => {
  await applier.accept(...versionOf(2, 5, ["mesh"]), arrived(MESH));
  expect((await applier.accept(...versionOf(2, 4, ["mesh"]), arrived(MESH))).ok).toBe(false);
  expect((await applier.accept(...versionOf(1, 9, ["mesh"]), arrived(MESH))).ok).toBe(false);
  expect((await applier.accept(...versionOf(3, 1, ["mesh"]), arrived(MESH))).ok).toBe(true);
  expect(world.versions).toEqual(["2.5", "3.1"]);
});

test("a version that does not compile is rejected with reasons, and the last good one stays", async () => {
  await applier.accept(...versionOf(1, 5, ["mesh"]), arrived(MESH));
  world.problems = [
    { path: "spec.hosts", reason: "is wrong", severity: "error" },
    { path: "spec.http", reason: "is odd", severity: "warning" },
  ];
  const refused = await applier.accept(...versionOf(1, 6, ["mesh"]), arrived(MESH));
  expect(refused).toEqual({
    ok: false,
    error: { is: "refused", reasons: ["spec.hosts: is wrong"] },
  });
  expect(applier.position).toEqual({ epoch: 1, version: 5 });
  await applier.flush();
  expect(world.stored?.compiled.snapshot.version).toBe(5);
});

test("a unit of an unknown kind is skipped and reported, and the rest is applied", async () => {
  const odd = { hash: "odd", body: JSON.stringify({ is: "quota" }) };
  const ran = await applier.accept(...versionOf(1, 5, ["mesh", "odd"]), arrived(MESH, odd));
  expect([ran.ok, world.ran[0]?.failClosed]).toEqual([
    true,
    [{ document: "unit quota", unknown: ["is"] }],
  ]);
});

test("a policy with unknown fields fails closed, and its version is applied", async () => {
  const metadata = { name: "x", namespace: "default" };
  const spec = { action: "PONDER", over: "it", rules: [{}] };
  const resource = { apiVersion: "security.istio.io/v1", kind: "AuthorizationPolicy", metadata };
  const policy = unitOf("policy", { is: "resource", resource: { ...resource, spec } });
  expect(
    (await applier.accept(...versionOf(1, 5, ["mesh", "policy"]), arrived(MESH, policy))).ok,
  ).toBe(true);
  expect(world.ran[0]?.failClosed).toEqual([
    { document: "AuthorizationPolicy default/x", unknown: ["spec.action", "spec.over"] },
  ]);
});

test("a start from disk applies the last good version without compiling, then loads its units", async () => {
  await applier.accept(...versionOf(1, 5, ["mesh"]), arrived(MESH));
  await applier.flush();
  const again = world.open();
  expect(await again.bootCompiled()).toBe(true);
  await again.bootSources();
  expect(world.compiledAnew).toBe(1);
  expect([again.position, again.unitHashes]).toEqual([{ epoch: 1, version: 5 }, ["mesh"]]);
});

test("sources newer than the compiled snapshot are compiled at startup", async () => {
  await applier.accept(...versionOf(1, 5, ["mesh"]), arrived(MESH));
  await applier.flush();
  const before = world.stored;
  await applier.accept(...versionOf(1, 6, ["mesh"]), arrived(MESH));
  await applier.flush();
  if (before === undefined || world.stored === undefined) throw new Error("not stored");
  world.stored = { sources: world.stored.sources, compiled: before.compiled };
  const again = world.open();
  await again.bootCompiled();
  expect(again.position.version).toBe(5);
  await again.bootSources();
  expect(again.position.version).toBe(6);
});

test("state copied from another host is not applied", async () => {
  await applier.accept(...versionOf(1, 5, ["mesh"]), arrived(MESH));
  await applier.flush();
  const { stored } = world;
  if (stored === undefined) throw new Error("not stored");
  const snapshot = {
    ...stored.compiled.snapshot,
    host: { name: "vm-2", identity: "", addresses: [] },
  };
  const [, manifest] = versionOf(1, 5, ["mesh"]);
  const payload = manifest.payload.replace("vm-1", "vm-2");
  world.stored = {
    sources: { ...stored.sources, manifest: { ...manifest, payload } },
    compiled: { ...stored.compiled, snapshot },
  };
  const again = world.open();
  expect(await again.bootCompiled()).toBe(false);
  await again.bootSources();
  expect(again.snapshot).toBeUndefined();
});

test("a burst of versions is written twice at most: the first and the newest", async () => {
  let release = (): void => undefined;
  world.disk = new Promise((resolve) => {
    release = resolve;
  });
  for (let version = 1; version <= 20; version++) {
    await applier.accept(...versionOf(1, version, ["mesh"]), arrived(MESH));
  }
  release();
  await applier.flush();
  expect(world.saves).toBe(2);
  expect(world.stored?.compiled.snapshot.version).toBe(20);
});

test("two concurrent versions are validated in order", async () => {
  const both = [6, 5].map((version) =>
    applier.accept(...versionOf(1, version, ["mesh"]), arrived(MESH)),
  );
  expect((await Promise.all(both)).map(({ ok }) => ok)).toEqual([true, false]);
  expect(world.versions).toEqual(["1.6"]);
});

test("an undo or a restart drops the pending step and keeps other changes made meanwhile", async () => {
  const policy = (hash: string, name: string): ConfigUnit => {
    const type = { apiVersion: "security.istio.io/v1", kind: "AuthorizationPolicy" };
    const resource = { ...type, metadata: { name, namespace: "default" }, spec: {} };
    return unitOf(hash, { is: "resource", resource });
  };
  const accept = (version: number, ...units: readonly ConfigUnit[]) =>
    applier.accept(...versionOf(1, version, [...arrived(...units).keys()]), arrived(...units));
  const { body } = policy("", "a");
  const old = { hash: sha256Hex(Buffer.from(body)), body };
  const ofStep = pendingUnits([MESH, policy("new a", "a"), EMPTY], [MESH, old]);
  await accept(1, MESH, old, policy("deleted", "b"));
  await accept(2, ...ofStep, policy("deleted", "b"));
  expect(world.compiledAnew).toBe(2);
  await accept(3, ...ofStep, policy("lockdown", "c"));
  await applier.flush();
  const restarted = world.open();
  await restarted.bootCompiled();
  await restarted.bootSources();
  expect(await applier.fallBack()).toBe(true);
  for (const { unitHashes, position } of [restarted, applier])
    expect([position.version, ...unitHashes]).toEqual([1, "mesh", old.hash, "lockdown"]);
  // A host that joins during the step has never seen the replaced policy.
  applier = new World().open();
  await accept(2, ...ofStep);
  expect([await applier.fallBack(), ...applier.unitHashes]).toEqual([true, "mesh", old.hash]);
});

test("an old process applies the serving agent's versions, including rollbacks, and stores none", async () => {
  const serving = new World().open();
  const follow = async (version: number, ...units: readonly ConfigUnit[]): Promise<void> => {
    await serving.applyFromSuccessor({ manifest: versionOf(1, version, ["mesh"])[1], units });
    await applier.applyFromSuccessor(serving.sources as Sources);
  };
  await follow(5, MESH);
  await follow(4, MESH, EMPTY);
  await follow(4, MESH, EMPTY);
  await follow(4, MESH);
  await applier.flush();
  expect([world.versions, world.saves]).toEqual([["1.5", "1.4", "1.4"], 0]);
});
