// Compares an agent that packs services and compiles incrementally with one that compiles
// everything. Also tests snapshot persistence and the compiler thread.

import { afterAll, expect, test } from "bun:test";
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import type { ConfigUnit } from "#agent/api/session/session.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ConfigApplier, isAbandoned } from "#agent/control/config/applier.ts";
import { CompilerThreads } from "#agent/control/config/compiler-threads.ts";
import { readClosedSnapshot } from "#agent/control/config/guarded-ports.ts";
import {
  DiskSnapshotStore,
  type SnapshotStore,
  type Sources,
} from "#agent/control/config/snapshot-store.ts";
import { readStoredSnapshot } from "#agent/control/config/stored-snapshot.ts";
import { writeHostState } from "#agent/control/state/host-state.ts";
import { startCompilerThread } from "#agent/os/sys/thread.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { changedParts, wholeSnapshot } from "#agent/policy/lookup/snapshot-parts.ts";
import { Tables } from "#agent/policy/lookup/tables.ts";
import {
  hiddenKey,
  passesThrough,
  type Snapshot,
  type SnapshotParts,
} from "#agent/policy/snapshot.ts";
import { TextPacker, unpack } from "#agent/policy/text-packer.ts";
import { namesOf } from "#agent/proxy/dns/server.ts";
import { endpointPairsOf } from "#agent/redirect/redirect-input.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { pendingUnits } from "#test/support/server/pending-units.ts";
import { ADDRESSES, ChangingMesh, HOST, NAMES, PORTS } from "./changing-mesh.ts";
import { DENY_ALL, REFERRING, unitOf } from "./referring-units.ts";

const root = mkdtempSync(`${tmpdir()}/ironmesh-parts-`);
afterAll(() => rmSync(root, { recursive: true }));

const NO_DISK: SnapshotStore = {
  save: async () => {},
  append: async () => true,
  loadPorts: async () => [],
  loadCompiled: async () => undefined,
  loadSources: async () => undefined,
};
const diskAt = (stateDir: string, build = "now") =>
  new DiskSnapshotStore({ build }, { files: stateFilesIn(stateDir), log: SILENT_LOG });

class Host {
  readonly plane: ConfigApplier;
  /** The number of services in each compile. */
  readonly compiled: number[] = [];

  constructor(packsFromServices: number, store = NO_DISK, apart?: CompilerThreads) {
    // Few slots, so that they get reused.
    const config = { host: HOST, slotFirst: 0, slotCapacity: 3_000, packsFromServices };
    this.plane = new ConfigApplier(config, {
      store,
      log: SILENT_LOG,
      hostAddresses: () => ADDRESSES.slice(0, 1),
      threadCompiler: apart,
      clearSlots() {},
      onSnapshot() {},
      steps: { evaluate: async () => "pending", update() {} },
      compile: (input) => {
        this.compiled.push(input.services.length);
        return compile(input);
      },
    });
  }

  get snapshot(): Snapshot {
    return this.plane.snapshot as Snapshot;
  }

  /** Delivers a version as the server does, without the units that the agent already has. */
  accept(version: number, all: readonly ConfigUnit[]) {
    const units = all.map(({ hash }) => hash);
    const manifest = { epoch: 1, version, host: HOST, units, issuedAtMs: 0 };
    const signed = { payload: JSON.stringify(manifest), signature: "", certificates: [] };
    const has = new Set(this.plane.unitHashes);
    const arrived = all.flatMap((unit) => (has.has(unit.hash) ? [] : [[unit.hash, unit] as const]));
    return this.plane.accept(manifest, signed, new Map(arrived));
  }

  /** Resolves when the version is on disk. */
  async store(version: number, all: readonly ConfigUnit[]): Promise<void> {
    await this.accept(version, all);
    await this.plane.persist();
  }

  async boot(): Promise<this> {
    await this.plane.bootCompiled();
    await this.plane.bootSources();
    return this;
  }
}

/** Makes a value comparable: replaces each index with its target, and drops slots. */
function meaning(snapshot: Snapshot, value: unknown): unknown {
  const { services, clusters, endpoints } = snapshot;
  const text = JSON.stringify(value, (name, field) => {
    if (name === "slots" || name === "slot") return undefined;
    if (name === "hides")
      return field?.map((key: number) => `${services[key >>> 16]?.host}:${key & 65_535}`).sort();
    if (name === "endpoints") return field.map((index: number) => endpoints[index]);
    if (typeof field !== "number") return field;
    if (name === "cluster" || name === "bare") return clusters[field];
    return name === "service" || name === "within" ? services[field]?.host : field;
  });
  return text && JSON.parse(text);
}

function contentOf(given: Snapshot): unknown {
  const snapshot = wholeSnapshot(given);
  const { services, clusters, endpoints, ...head } = snapshot;
  const sorted = [...services].sort((a, b) => (a.host < b.host ? -1 : 1));
  return meaning(snapshot, [head, sorted, clusters.length, endpoints.length, passesThrough(given)]);
}

/**
 * Runs random lookups. Each goes to fresh tables, and to tables in which earlier lookups have
 * unpacked some parts.
 */
function lookupResults(given: Snapshot, whole: Snapshot, seed: number): unknown[] {
  const random = new SeededRandom(seed);
  const pick = <T>(values: readonly T[]): T =>
    values[Math.floor(random.unit() * values.length)] as T;
  const used = new Tables(given);
  const resolve = namesOf(given);
  return Array.from({ length: 6 }, () => {
    const service = pick(whole.services);
    const [name, port] = [pick([...service.names, `${pick(NAMES)}.example`]), pick(PORTS)];
    const address = pick([...ADDRESSES, "127.0.0.1", service.vip4 ?? "", service.vip6 ?? ""]);
    const lookups = [
      (tables: Tables) => tables.serviceAt(address, port),
      (tables: Tables) => tables.fallbackService(address, port),
      (tables: Tables) => tables.serviceByHost(`${name.toUpperCase()}:1`, port),
      (tables: Tables) => tables.serviceByServerName(name, 443),
      (tables: Tables) => tables.callerAt("spiffe://mesh/ns/default/sa/app", address),
      (tables: Tables) => tables.meshEndpointAt({ address, port }) !== undefined,
      (tables: Tables) => ({
        cluster: tables.clusterOfEndpoint(tables.endpointAt(address, port) ?? -1),
        count: tables.endpointsAt(address, port).length,
      }),
      (tables: Tables) => {
        const index = tables.serviceByHost(name, 80)?.service ?? -1;
        const { host, workloads } = tables.snapshot;
        const key = hiddenKey(index, 80);
        return [host, ...workloads].map(({ hides }) => hides?.includes(key) ?? "sees all");
      },
    ];
    const run = (tables: Tables, lookup: (typeof lookups)[number]) =>
      meaning(tables.snapshot, lookup(tables));
    const results = lookups.map((lookup) => [run(new Tables(given), lookup), run(used, lookup)]);
    return [name, address, port, resolve(name), results];
  });
}

/** The owner of each slot. Throws if a slot has two. */
function slotOwners(given: Snapshot): Map<number, string> {
  const { clusters, endpoints } = wholeSnapshot(given);
  const owned = [
    ...clusters.map(({ slots, name }) => [slots.connections, name] as const),
    ...endpoints.map(({ slots, id }) => [slots.active, id] as const),
  ];
  expect(new Map(owned).size).toBe(owned.length);
  const owners = new Map(owned);
  const hostSlots = [...(given.parts?.hostSlots ?? [])];
  for (const { host, slots } of given.endpoints)
    if (host !== undefined) hostSlots.push([host, slots.hostHealth ?? -1]);
  for (const [, slot] of hostSlots) expect(owners.has(slot)).toBe(false);
  for (const { host, slots } of endpoints)
    expect(slots.hostHealth).toBe(new Map(hostSlots).get(host ?? ""));
  return owners;
}

/** The pairs added to and removed from the redirect's sets. */
function pairChanges(versions: readonly [Snapshot, Snapshot]): string[][] {
  const [before = [], after = []] = versions.map((one) => endpointPairsOf(one, []).map(String));
  const without = (some: string[], others: string[]) => some.filter((one) => !others.includes(one));
  return [without(after, before).sort(), without(before, after).sort()];
}

/** Returns how many versions needed no full compile. */
async function compare(seed: number, steps: number): Promise<number> {
  const mesh = new ChangingMesh(seed);
  const [packing, plain] = [new Host(0), new Host(Number.POSITIVE_INFINITY)];
  let partial = 0;
  for (let version = 1; version <= steps; version++, mesh.change()) {
    const [before, plainBefore] = [packing.plane.snapshot, plain.plane.snapshot];
    const { units } = mesh;
    const outcome = await plain.accept(version, units);
    expect([seed, version, await packing.accept(version, units)]).toEqual([seed, version, outcome]);
    if (!outcome.ok) {
      mesh.undo();
      continue;
    }
    const [now, whole] = [packing.snapshot, plain.snapshot];
    expect([seed, version, contentOf(now)]).toEqual([seed, version, contentOf(whole)]);
    const results = lookupResults(whole, whole, version);
    expect([seed, version, lookupResults(now, whole, version)]).toEqual([seed, version, results]);
    const owners = slotOwners(now);
    const narrowed = before && changedParts(before, now);
    if (narrowed === undefined || before === undefined || plainBefore === undefined) continue;
    partial++;
    expect(pairChanges(narrowed)).toEqual(pairChanges([plainBefore, whole]));
    const kept = (old: Snapshot, next: Map<number, string>) =>
      [...slotOwners(old)].flatMap(([slot, owner]) => (next.get(slot) === owner ? owner : []));
    expect(kept(before, owners).sort()).toEqual(kept(plainBefore, slotOwners(whole)).sort());
  }
  return partial;
}

test("packed services and incremental compiles match a full compile", async () => {
  expect(await compare(1, 25)).toBeGreaterThan(8);
});

fullTierTest()(
  "incremental compiles match a full compile for many random meshes",
  async () => {
    let partial = 0;
    for (let seed = 2; seed < 12; seed++) partial += await compare(seed, 100);
    expect(partial).toBeGreaterThan(400);
  },
  600_000,
);

/** A fixed mesh whose last service has a different endpoint in each version. */
function unitsAt(version: number, ...more: readonly ConfigUnit[]): readonly ConfigUnit[] {
  const first = new ChangingMesh(3).units;
  const endpoint = {
    address: `10.1.0.${version}`,
    host: "far",
    workload: "n",
    namespace: "default",
    serviceAccount: "n",
    labels: {},
    weight: 1,
    ports: [{ port: 80, targetPort: 80 }],
  };
  const endpoints = [{ ...endpoint, hasAgent: true }];
  const last = unitOf({ is: "endpoints", service: "n.default.mesh", endpoints });
  return [...first.slice(0, -1), last, ...more];
}

test("adding and removing each kind of reference matches a full compile", async () => {
  const [packing, plain] = [new Host(0), new Host(Number.POSITIVE_INFINITY)];
  const counts = [...REFERRING.keys(), REFERRING.length];
  const added = counts.map((count) => REFERRING.slice(0, count));
  const removed = counts.map((count) => REFERRING.slice(0, -count - 1));
  for (const [at, more] of [...added, ...removed].entries()) {
    const units = unitsAt(1, ...more);
    for (const host of [packing, plain]) expect((await host.accept(at + 1, units)).ok).toBe(true);
    expect(packing.snapshot.parts).toBeDefined();
    expect([at, contentOf(packing.snapshot)]).toEqual([at, contentOf(plain.snapshot)]);
    const isTraced = packing.snapshot.host.telemetry?.tracing !== undefined;
    expect(isTraced).toBe(more.length === REFERRING.length);
  }
});

test("the resolver unpacks a part once for all its names", async () => {
  const host = new Host(0);
  await host.accept(1, unitsAt(1, ...REFERRING.slice(0, 1)));
  const parts = host.snapshot.parts as SnapshotParts;
  let unpacked = 0;
  const table = {
    ...parts.table,
    get dictionary() {
      unpacked++;
      return parts.table.dictionary;
    },
  };
  const resolve = namesOf({ services: [], parts: { ...parts, table } });
  for (const name of ["a", "n"]) expect(resolve(`${name}.default.mesh`)).not.toBe("not_ours");
  expect(unpacked).toBe(1);
});

test("an endpoint change compiles one service besides the host's own, and a lookup unpacks one", async () => {
  const host = new Host(0);
  for (const version of [1, 2]) await host.accept(version, unitsAt(version));
  const own = host.snapshot.services.length;
  expect(own).toBeLessThan(NAMES.length / 2);
  expect(host.compiled).toEqual([NAMES.length, own + 1]);
  const tables = new Tables(host.snapshot);
  expect(tables.endpointAt("10.1.0.1", 80)).toBeUndefined();
  expect(tables.endpointAt("10.1.0.2", 80)).toBeDefined();
  expect(tables.snapshot.services).toHaveLength(own + 1);
});

test("the lookup of a workload's address unpacks no service for a plaintext endpoint", async () => {
  const units = unitsAt(1);
  const plaintext = units.map(({ body }) =>
    unitOf(JSON.parse(body, (name, value) => (name === "hasAgent" ? false : value))),
  );
  const lookUp = async (version: readonly ConfigUnit[]) => {
    const host = new Host(0);
    await host.accept(1, version);
    const tables = new Tables(host.snapshot);
    const isFound = tables.meshEndpointAt({ address: "10.1.0.1", port: 80 }) !== undefined;
    const unpacked = tables.snapshot.services.length - host.snapshot.services.length;
    expect(tables.endpointAt("10.1.0.1", 80)).toBeDefined();
    return { isFound, unpacked };
  };
  expect(await lookUp(units)).toEqual({ isFound: true, unpacked: 1 });
  expect(await lookUp(plaintext)).toEqual({ isFound: false, unpacked: 0 });
});

test("an old process follows packed versions, also when it skips some", async () => {
  const mesh = new ChangingMesh(4);
  const [serving, old] = [new Host(0), new Host(0)];
  await old.accept(1, mesh.units);
  for (let version = 1; version <= 12; version++, mesh.change()) {
    if (!(await serving.accept(version, mesh.units)).ok) mesh.undo();
    if (version % 3 === 1) continue;
    expect((await old.plane.applyFromSuccessor(serving.plane.sources as Sources)).ok).toBe(true);
    // The old process keeps its version number while the units are the same.
    const followed = { ...old.snapshot, version: serving.snapshot.version };
    expect(contentOf(followed)).toEqual(contentOf(serving.snapshot));
  }
  expect(Math.min(...old.compiled)).toBeLessThan(NAMES.length / 2);
});

test("a pending step is undone in packed services too", async () => {
  const host = new Host(0);
  await host.accept(1, unitsAt(1));
  const before = contentOf(host.snapshot);
  await host.accept(2, pendingUnits(unitsAt(2), unitsAt(1)));
  expect(contentOf(host.snapshot)).not.toEqual(before);
  expect(await host.plane.fallBack()).toBe(true);
  expect(contentOf(host.snapshot)).toEqual(before);
});

/** Stores three versions, two of them appended. `crashed` is a copy of the files at that moment. */
async function storedThree() {
  const stateDir = mkdtempSync(`${root}/state-`);
  const host = new Host(0, diskAt(stateDir));
  for (const version of [1, 2, 3]) await host.store(version, unitsAt(version));
  const crashed = `${stateDir}-crashed`;
  cpSync(stateDir, crashed, { recursive: true });
  return { host, stateDir, crashed, log: `${crashed}/snapshot/changes.log` };
}

test("after a crash the agent serves the last appended version, never the older snapshot", async () => {
  const { host, crashed, log } = await storedThree();
  const next = new Host(0, diskAt(crashed));
  expect(await next.plane.bootCompiled()).toBe(false);
  await next.plane.bootSources();
  expect(contentOf(next.snapshot)).toEqual(contentOf(host.snapshot));
  await next.plane.flush();
  expect(existsSync(log)).toBe(false);
});

test("a reader that applies the appended changes to the stored snapshot equals a full compile", async () => {
  const stateDir = mkdtempSync(`${root}/state-`);
  await writeHostState(stateDir, { host: HOST, trustDomain: "", servers: [], joinedAtMs: 0 });
  const [mesh, host] = [new ChangingMesh(4), new Host(0, diskAt(stateDir))];
  const read = async (build: string) => {
    const deps = { files: stateFilesIn(stateDir), log: SILENT_LOG };
    const found = await readStoredSnapshot({ build, addresses: ADDRESSES.slice(0, 1) }, deps);
    return contentOf({ ...(found as Snapshot), version: 0 });
  };
  let appended = 0;
  for (let version = 1; version <= 12; version++, mesh.change()) {
    if (!(await host.accept(version, mesh.units)).ok) mesh.undo();
    await host.plane.persist();
    if (existsSync(`${stateDir}/snapshot/changes.log`)) appended++;
    expect(await read("now")).toEqual(await read("other"));
  }
  expect(appended).toBeGreaterThan(3);
});

test("a host that loses its snapshot still knows the endpoints of the last version", async () => {
  const pairsOf = (snapshot: Snapshot) => endpointPairsOf(snapshot).map(String).sort();
  const closedAt = async (stateDir: string) =>
    pairsOf((await readClosedSnapshot(stateFilesIn(stateDir))) as Snapshot);
  const { host, stateDir, crashed, log } = await storedThree();
  expect(existsSync(log)).toBe(true);
  expect(await closedAt(crashed)).toEqual(pairsOf(wholeSnapshot(host.snapshot)));
  expect(await closedAt(crashed)).toContain("10.1.0.3,80");
  await host.store(4, unitsAt(4, DENY_ALL));
  await host.plane.flush(); // rewrites the full files
  for (const name of ["tcp-80@10.1.0", "tcp-70000"])
    writeFileSync(`${stateDir}/guarded-ports/${name}`, "");
  expect(await closedAt(stateDir)).toEqual(pairsOf(wholeSnapshot(host.snapshot)));
});

test.each([
  ["torn", (log: string) => writeFileSync(log, readFileSync(log, "utf8").slice(0, -9))],
  ["missing", (log: string) => rmSync(log)],
])("a %s log cannot undo an added or a removed security policy", async (_, damage) => {
  const { host, stateDir } = await storedThree();
  for (const [at, more] of [[DENY_ALL], []].entries()) {
    await host.store(4 + at, unitsAt(3, ...more));
    const crashed = `${stateDir}-${at}`;
    cpSync(stateDir, crashed, { recursive: true });
    damage(`${crashed}/snapshot/changes.log`);
    await writeHostState(crashed, { host: HOST, trustDomain: "", servers: [], joinedAtMs: 0 });
    const deps = { files: stateFilesIn(crashed), log: SILENT_LOG };
    const closed = await readClosedSnapshot(deps.files);
    expect(await readStoredSnapshot({ build: "now", addresses: [] }, deps)).toEqual(closed);
    const next = await new Host(0, diskAt(crashed)).boot();
    expect(next.plane.snapshot).toBeUndefined();
    await next.store(4 + at, unitsAt(3, ...more));
    expect((await new Host(0, diskAt(crashed)).boot()).snapshot.version).toBe(4 + at);
  }
});

test("a security policy change survives a crash", async () => {
  const { host, stateDir } = await storedThree();
  await host.store(4, unitsAt(3, DENY_ALL));
  const next = await new Host(0, diskAt(stateDir)).boot();
  expect(next.plane.unitHashes).toEqual(host.plane.unitHashes);
  await next.plane.flush();
});

test.each([
  ["appended to", "now"],
  ["rewritten", "other"],
])("no change is lost after a failed successor has %s the files", async (_, build) => {
  const { host, stateDir } = await storedThree();
  await host.plane.flush();
  const successor = await new Host(0, diskAt(stateDir, build)).boot();
  await successor.store(4, [...REFERRING.slice(0, 1), ...unitsAt(4)]);
  if (build === "other") await successor.plane.flush();
  await host.store(5, unitsAt(5));
  const next = await new Host(0, diskAt(stateDir)).boot();
  expect(next.plane.unitHashes).toEqual(host.plane.unitHashes);
  await next.plane.flush();
});

test("persisting a step completes while further changes arrive", async () => {
  let version = 1;
  const change = async (): Promise<void> => {
    if (version < 12) await host.accept(++version, unitsAt(version));
  };
  const host: Host = new Host(0, { ...NO_DISK, append: () => change().then(() => true) });
  await host.store(1, unitsAt(1));
  await change();
  await host.plane.persist();
  expect(version).toBeLessThan(12);
  await host.plane.flush();
});

test("a torn last change falls back to the previous version", async () => {
  const { crashed, log } = await storedThree();
  writeFileSync(log, readFileSync(log, "utf8").slice(0, -9));
  const next = await new Host(0, diskAt(crashed)).boot();
  expect(next.snapshot.version).toBe(2);
  await next.plane.flush();
});

test("a clean shutdown leaves full files, which the same build loads and another build recompiles", async () => {
  const { host, stateDir, log } = await storedThree();
  await host.plane.flush();
  expect(existsSync(`${stateDir}/snapshot/changes.log`)).toBe(false);
  const same = await new Host(0, diskAt(stateDir)).boot();
  expect([same.compiled, contentOf(same.snapshot)]).toEqual([[], contentOf(host.snapshot)]);
  for (const one of [host, same]) await one.accept(4, unitsAt(4));
  expect(same.compiled).toEqual(host.compiled.slice(-1));
  expect(contentOf(same.snapshot)).toEqual(contentOf(host.snapshot));
  slotOwners(same.snapshot);
  for (const one of [host, same]) await one.plane.flush();
  // A crash after a rewrite of the full files leaves the stale changes.log in place.
  cpSync(log, `${stateDir}/snapshot/changes.log`);
  const other = await new Host(Number.POSITIVE_INFINITY, diskAt(stateDir, "other")).boot();
  expect(contentOf(other.snapshot)).toEqual(contentOf(host.snapshot));
  await other.plane.flush();
});

test("TextPacker round-trips random texts", () => {
  const random = new SeededRandom(1);
  const words = ["", "a", "aaaaaaaaaaaa", "äö😀", '{"host":"', "reviews.default.mesh", "\u0000"];
  const textOf = (length: number) =>
    Array.from({ length }, () => words[Math.floor(random.unit() * words.length)]).join("");
  for (const length of [0, 1, 300]) {
    const dictionary = new TextEncoder().encode(textOf(length));
    const packer = new TextPacker(dictionary);
    for (const text of [0, 1, 2, 5, 20_000, 3, 50].map(textOf))
      expect(unpack(dictionary, packer.pack(text))).toBe(text);
  }
});

/**
 * A version large enough for the compiler thread. Its extra units create no services, so it
 * compiles quickly.
 */
const largeAt = (version: number, ...more: readonly ConfigUnit[]): readonly ConfigUnit[] =>
  unitsAt(
    version,
    ...Array.from({ length: 1_000 }, (_, i) =>
      unitOf({ is: "endpoints", service: `none-${i}.default.mesh`, endpoints: [] }),
    ),
    ...more,
  );
const threads = (start = startCompilerThread) => new CompilerThreads({ start, log: SILENT_LOG });
const policy = (kind: string, spec: object): ConfigUnit => {
  const metadata = { name: "default", namespace: "default" };
  const resource = { apiVersion: "security.istio.io/v1", kind, metadata, spec };
  return unitOf({ is: "resource", resource });
};

test("the compiler thread gives the same snapshot, slots and errors for a large version", async () => {
  const stateDir = mkdtempSync(`${root}/`);
  const [apart, here] = [new Host(0, diskAt(stateDir), threads()), new Host(0)];
  const versions = [
    largeAt(1),
    largeAt(2),
    largeAt(3).filter(({ body }) => !body.startsWith(`{"is":"mesh"`)),
    largeAt(4, policy("PeerAuthentication", { mtls: { mode: "STRICT" } })),
  ];
  const verdicts: boolean[] = [];
  for (const [at, units] of versions.entries()) {
    const outcome = await here.accept(at + 1, units);
    verdicts.push(outcome.ok);
    expect(await apart.accept(at + 1, units)).toEqual(outcome);
    expect(wholeSnapshot(apart.snapshot)).toEqual(wholeSnapshot(here.snapshot));
  }
  expect(verdicts).toEqual([true, true, false, true]);
  expect(apart.compiled).toEqual([apart.snapshot.services.length + 1]); // only the second version
  await apart.plane.flush();
  const booted = await new Host(0, diskAt(stateDir)).boot();
  Bun.gc(true); // the parsed manifest is held weakly
  expect([booted.compiled, booted.plane.unitHashes]).toEqual([[], here.plane.unitHashes]);
});

test("a large core never compiles on the main thread, with or without packed services", async () => {
  const denying = (...paths: readonly string[]): ConfigUnit =>
    policy("AuthorizationPolicy", { action: "DENY", rules: [{ to: [{ operation: { paths } }] }] });
  const paths = Array.from({ length: 1_000 }, (_, i) => `/${i}`);
  const manyUnits = paths.map((path) => denying(path));
  const oneLongUnit = [denying(...paths.map((path) => path.padEnd(500, "a")))];
  for (const [packsFrom, core] of [
    [Number.POSITIVE_INFINITY, manyUnits],
    [0, oneLongUnit],
  ] as const) {
    const stateDir = mkdtempSync(`${root}/`);
    const apart = new Host(packsFrom, diskAt(stateDir), threads());
    const here = new Host(packsFrom);
    const dictionaries = new Set<unknown>();
    for (const version of [1, 2]) {
      for (const host of [apart, here]) await host.store(version, unitsAt(version, ...core));
      dictionaries.add(apart.snapshot.parts?.table.dictionary);
    }
    expect(dictionaries.size).toBe(1); // the second version is a delta
    expect([apart.compiled, apart.snapshot.version]).toEqual([[], 2]);
    expect(wholeSnapshot(apart.snapshot)).toEqual(wholeSnapshot(here.snapshot));
    const booted = await new Host(packsFrom, diskAt(stateDir)).boot();
    expect(booted.snapshot.version).toBe(2);
  }
});

test("an agent that cannot start the compiler thread compiles on its own thread", async () => {
  const start = (): never => {
    throw new Error("no thread left");
  };
  const host = new Host(0, NO_DISK, threads(start));
  expect((await host.accept(1, largeAt(1))).ok).toBe(true);
  expect(host.compiled).toEqual([NAMES.length]);
});

test("a version that is compiling during a stop is never applied", async () => {
  const start: typeof startCompilerThread = (events) => {
    queueMicrotask(() => void host.plane.flush());
    return startCompilerThread(events);
  };
  const host: Host = new Host(0, NO_DISK, threads(start));
  const outcome = await host.accept(1, largeAt(1));
  expect([!outcome.ok && isAbandoned(outcome.error), host.plane.snapshot]).toEqual([
    true,
    undefined,
  ]);
});

test("a large version that arrives just before a stop is applied only after resume()", async () => {
  const host = new Host(0, NO_DISK, threads());
  const accepted = host.accept(1, largeAt(1));
  await host.plane.flush();
  expect([(await accepted).ok, host.plane.snapshot]).toEqual([false, undefined]);
  host.plane.resume();
  expect([(await host.accept(1, largeAt(1))).ok, host.compiled]).toEqual([true, []]);
});
