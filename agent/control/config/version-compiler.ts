// Compiles the units of a version into a snapshot. In a large mesh the compile is incremental: only
// the core and the affected parts (docs/design/config-push.md). If that fails or cannot be packed,
// a full compile follows, so rejection reasons are the same in both modes.

import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type {
  CatalogEndpoint,
  CatalogService,
  ConfigUnit,
  Manifest,
  MeshSettings,
  UnitBody,
} from "#agent/api/session/session.ts";
import { addTo } from "#agent/base/add-to.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import type { Compiled, CompileInput } from "#agent/policy/compile/compile.ts";
import type {
  AllocatorChange,
  AllocatorState,
  PortAllocator,
  SlotAllocator,
} from "#agent/policy/compile/inputs/allocators.ts";
import type { PackedTable } from "#agent/policy/packed-table.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { affectedParts, openSources, type UnitCache, unitsOf } from "./unit-cache.ts";

/** A mesh with fewer services is fully compiled at every change, and never packed. */
export const PACKED_FROM_SERVICES = 100;

// A compile of this many units, or this much JSON, delays gossip and DNS, and fragments the heap.
const THREAD_COMPILE_FROM_UNITS = 1_000;
const THREAD_COMPILE_FROM_CHARS = 500_000;

export interface VersionChange {
  readonly manifest: Manifest;
  /** Units that the running version lacks, and hashes of the units that only it has. */
  readonly added: readonly ConfigUnit[];
  readonly removed: readonly string[];
  /** Absent if no version runs, or its units are unknown. */
  readonly running?:
    | { readonly cache: UnitCache; readonly snapshot: Pick<Snapshot, "parts"> }
    | undefined;
}

export interface CompilerDeps {
  compile(input: CompileInput): Promise<Compiled> | Compiled;
  readonly host: CompileInput["host"];
  readonly slots: SlotAllocator;
  readonly ports: PortAllocator;
  readonly packsFromServices: number;
  /** If absent, the current thread compiles everything. */
  readonly threadCompiler?: ThreadCompiler | undefined;
}

/** A compile, as plain data that can be sent to a thread. */
export interface CompileJob extends Pick<CompilerDeps, "host" | "packsFromServices"> {
  readonly change: VersionChange;
  /** See compileParts(). */
  readonly ids: ReadonlySet<number> | undefined;
  readonly slots: AllocatorState;
  readonly ports: AllocatorState;
}

/** The rejection reasons of a compile that was cancelled by a stop or an upgrade. */
export const ABANDONED: readonly string[] = ["the agent stopped during the compile"];

export interface ThreadCompiler {
  /**
   * Resolves to undefined if no thread could run the job. The error is ABANDONED if abandon()
   * cancelled it.
   */
  compile(job: CompileJob): Promise<Outcome | undefined>;
  /** Cancels the running compile, and rejects new ones until resume(). */
  abandon(): void;
  resume(): void;
}

/** The allocators commit `slots` and `ports` when the version goes live. */
export interface CompiledVersion {
  readonly snapshot: Snapshot;
  readonly cache: UnitCache;
  /** Excludes the slots that parts store themselves. */
  readonly slots: AllocatorChange;
  readonly ports: AllocatorChange;
}

export type Outcome = Result<CompiledVersion, readonly string[]>;

/** The error lists the reasons for rejecting the version. */
export async function compileVersion(change: VersionChange, deps: CompilerDeps): Promise<Outcome> {
  const { running, added, removed } = change;
  const ids = running && affectedParts(running.cache, added, removed);
  const partial = ids && (await compileOnAnyThread(change, deps, ids));
  const isPacked = partial?.ok === true && partial.value.cache.parts !== undefined;
  return isPacked ? partial : compileOnAnyThread(change, deps);
}

async function compileOnAnyThread(
  change: VersionChange,
  deps: CompilerDeps,
  ids?: ReadonlySet<number>,
): Promise<Outcome> {
  const outcome = isLarge(change, ids)
    ? await deps.threadCompiler?.compile(jobOf(change, deps, ids))
    : undefined;
  if (outcome === undefined) return compileParts(change, deps, ids);
  if (outcome.ok && ids !== undefined) {
    const { cache, snapshot } = outcome.value;
    restoreDictionary(cache.parts?.table, change.running?.cache.parts?.table);
    restoreDictionary(snapshot.parts?.table, change.running?.snapshot.parts?.table);
  }
  return outcome;
}

/**
 * The same dictionary object marks a table as an edit of another, which allows deltas on disk and in
 * the firewall. A message from a thread has a new object for the same memory.
 */
function restoreDictionary(edited: PackedTable | undefined, base: PackedTable | undefined): void {
  if (edited && base) Object.assign(edited, { dictionary: base.dictionary });
}

/** Even an incremental compile covers the whole core, which has the sites of a gateway. */
function isLarge({ manifest, added, running }: VersionChange, ids?: ReadonlySet<number>): boolean {
  const unpacked = [...added, ...(running?.cache.core.values() ?? [])];
  const units = Math.max(unpacked.length, ids === undefined ? manifest.units.length : 0);
  const chars = unpacked.reduce((sum, { body }) => sum + body.length, 0);
  return units >= THREAD_COMPILE_FROM_UNITS || chars >= THREAD_COMPILE_FROM_CHARS;
}

function jobOf(
  { running, ...change }: VersionChange,
  deps: CompilerDeps,
  ids: CompileJob["ids"],
): CompileJob {
  const { host, packsFromServices, slots, ports } = deps;
  return {
    change: {
      ...change,
      running: running && { cache: running.cache, snapshot: { parts: running.snapshot.parts } },
    },
    ids,
    host,
    packsFromServices,
    slots: slots.state,
    ports: ports.state,
  };
}

/** Without `ids`, compiles all parts. With `ids`, the result is valid only if it is packed. */
export async function compileParts(
  { manifest, added, running }: VersionChange,
  deps: CompilerDeps,
  ids?: ReadonlySet<number>,
): Promise<Outcome> {
  const old: UnitCache = running?.cache ?? { core: new Map() };
  const opened = openSources(old, ids);
  const known = unitsOf(old, opened);
  for (const unit of added) known.set(unit.hash, unit);
  const units: ConfigUnit[] = [];
  for (const hash of manifest.units) if (known.has(hash)) units.push(known.get(hash) as ConfigUnit);
  const bodies = units.map(({ body }) => JSON.parse(body) as UnitBody);
  const sorted = sortUnits(bodies);
  if (sorted === undefined) return err(["the version has no mesh settings"]);
  const { unknownKinds, ...sources } = sorted;
  const drafts = {
    slots: deps.slots.draft(opened.flatMap(({ slots }) => slots)),
    ports: deps.ports.draft(),
  };
  const { epoch, version } = manifest;
  const compiled = await deps.compile({ epoch, version, ...sources, host: deps.host, ...drafts });
  const errors = compiled.problems.filter(({ severity }) => severity === "error");
  if (errors.length > 0) return err(errors.map(textOf));
  const snapshot = withUnknownKinds(compiled.snapshot, unknownKinds);
  const [cache, parts] = [old.parts, running?.snapshot.parts];
  const before = ids && cache && parts && { cache, compiled: parts, opened };
  if (before !== undefined || snapshot.services.length >= deps.packsFromServices) {
    const { packVersion } = await import("./pack-version.ts"); // small meshes never need it
    const packed = packVersion({ snapshot, units, bodies, slots: drafts.slots, before });
    if (packed !== undefined) {
      const { packedSlots, ...made } = packed;
      return ok({ ...made, slots: drafts.slots.change(packedSlots), ports: drafts.ports.change() });
    }
  }
  const core = new Map(units.map((unit) => [unit.hash, unit]));
  return ok({
    snapshot,
    cache: { core },
    slots: drafts.slots.change(),
    ports: drafts.ports.change(),
  });
}

/** `unknownKinds` lists the unit kinds that this build does not support. */
type CompileParts = Pick<
  CompileInput,
  "mesh" | "resources" | "services" | "endpoints" | "drained" | "taskHost" | "released"
> & {
  readonly unknownKinds: readonly string[];
};

/**
 * Unknown unit kinds never carry security settings (ADR 40), so the rest of the version is served.
 */
const withUnknownKinds = (snapshot: Snapshot, unknownKinds: readonly string[]): Snapshot =>
  unknownKinds.length === 0
    ? snapshot
    : {
        ...snapshot,
        failClosed: [
          ...(snapshot.failClosed ?? []),
          ...unknownKinds.map((is) => ({ document: `unit ${is}`, unknown: ["is"] })),
        ],
      };

/**
 * The server's signature was verified, so the bodies' shape is trusted. A unit's kind may still be
 * newer than this build.
 */
function sortUnits(bodies: readonly UnitBody[]): CompileParts | undefined {
  let mesh: MeshSettings | undefined;
  let taskHost: CompileInput["taskHost"];
  let released: CompileInput["released"];
  let drained: readonly string[] | undefined;
  const resources: ResourceDocument[] = [];
  const services: CatalogService[] = [];
  const endpoints = new Map<string, CatalogEndpoint[]>();
  const unknownKinds = new Set<string>();
  for (const body of bodies) {
    switch (body.is) {
      case "mesh":
        mesh = body.mesh;
        break;
      case "resource":
        resources.push(body.resource);
        break;
      case "service":
        services.push(body.service);
        break;
      case "endpoints":
        for (const endpoint of body.endpoints) addTo(endpoints, body.service, endpoint);
        break;
      case "drain":
        drained = body.drained;
        break;
      case "released":
        released = body.released;
        break;
      case "tasks":
        taskHost = body.taskHost;
        break;
      case "step":
      case "fallback":
        break;
      default:
        unknownKinds.add(String((body as { is: unknown }).is).slice(0, 64));
    }
  }
  return (
    mesh && {
      mesh,
      resources,
      services,
      endpoints,
      drained,
      taskHost,
      released,
      unknownKinds: [...unknownKinds],
    }
  );
}

const textOf = ({ location, path, reason }: Problem): string =>
  [location, path, reason].filter((part) => part !== undefined && part !== "").join(": ");
