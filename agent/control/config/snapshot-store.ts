// Persists the last good version, so that an agent can serve without its server, even after a
// reboot.
//
//   sources.json   the manifest and its units
//   compiled.json  the Snapshot compiled from them
//   changes.log    in a large mesh, small changes as checksummed lines; save() removes it
//   required/      an empty file for each line of the log that changes a security policy
//
// Startup reads only compiled.json: one JSON.parse, without compiler or zod. The first line of each
// JSON file has its format and the SHA-256 of the rest, so a torn or altered file is logged and
// ignored. Sources are written first; after a crash between the two writes, they are compiled
// again.

import { stat } from "node:fs/promises";
import { join } from "node:path";
import type { ConfigUnit, Manifest, SignedManifest } from "#agent/api/session/session.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import {
  appendDurably,
  createEmptyFiles,
  removeDrafts,
  removeFiles,
} from "#agent/io/atomic-file.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { type PackedTable, sharedCopy } from "#agent/policy/packed-table.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { GUARDED_PORTS, type GuardedPortsChange, guardedPortsOf } from "./guarded-ports.ts";
import type { PackedSources } from "./unit-cache.ts";
import { type ListPiece, listOf } from "./unit-list.ts";

/** A version's manifest and all the units that it lists. */
export interface Sources {
  readonly manifest: SignedManifest;
  readonly units: readonly ConfigUnit[];
}

export interface CompiledSources {
  /** Identifies the sources of this snapshot. See hashOfManifest. */
  readonly manifestHash: string;
  readonly snapshot: Snapshot;
  /** SlotAllocator.entries at the time the snapshot went live. */
  readonly slots: readonly (readonly [key: string, slot: number])[];
  /** Present if the snapshot has packed parts. */
  readonly packed?:
    | {
        readonly parts: PackedSources;
        /** Hashes of the units that belong to no part. */
        readonly core: readonly string[];
        /** Number of leading `slots` that belong to no part. */
        readonly coreSlots: number;
      }
    | undefined;
}

/** A version, as a delta from the previously stored one. */
export interface StoredChange {
  /** hashOfManifest of the last save(). */
  readonly base: string;
  readonly manifest: Omit<Manifest, "units">;
  readonly pieces: readonly ListPiece[];
  readonly added: readonly ConfigUnit[];
}

export interface SnapshotStore {
  /** True from a failed save() until a retry succeeds. */
  readonly hasFailed?: boolean;
  /** Resolves after the first attempt. The store retries a failed write by itself. */
  save(sources: Sources, compiled: CompiledSources): Promise<void>;
  /**
   * If absent, every version is saved in full. After an error, the next write must be a save().
   * Resolves to false, without writing, if another process has changed the files.
   * A corrupt log falls back to an earlier version, but never to one before a change that `isRequired`.
   */
  append?(change: StoredChange, guarded: GuardedPortsChange, isRequired: boolean): Promise<boolean>;
  /**
   * Resolves to undefined if the file is missing or corrupt, or changes were appended since. The
   * same holds if another build wrote it, because its compiler may interpret policies differently.
   */
  loadCompiled(): Promise<CompiledSources | undefined>;
  loadSources(): Promise<Sources | undefined>;
  /**
   * The workloads' outbound ports, from any build's file; empty if nothing is stored. An upgrade
   * must not reassign a port while old rules still send the first workload's connections there.
   */
  loadPorts(): Promise<readonly (readonly [workload: string, port: number])[]>;
}

/** Larger than any real mesh. The agent cannot have written a larger file. */
export const STORED_BYTES_MAX = 512 * 1_048_576;

export const hashOfManifest = (manifest: SignedManifest): string => sha256Hex(manifest.payload);

export class DiskSnapshotStore implements SnapshotStore {
  readonly #files: StateFiles;
  readonly #build: string;
  readonly #isReadOnly: boolean;
  readonly #ignoresChanges: boolean;
  readonly #log: Log;
  /**
   * #fileState when this process last read or wrote the files. A failed successor may have written
   * them since.
   */
  #knownState: string | undefined;

  /**
   * For `build`, see AGENT_BUILD. Processes other than the agent must set `isReadOnly`. With
   * `ignoresChanges` it loads the last save(), which may be outdated, and must never be enforced.
   */
  constructor(
    config: { build: string; isReadOnly?: boolean; ignoresChanges?: boolean },
    deps: { files: StateFiles; log: Log },
  ) {
    this.#files = deps.files;
    this.#build = config.build;
    this.#isReadOnly = config.isReadOnly ?? false;
    this.#ignoresChanges = config.ignoresChanges ?? false;
    this.#log = deps.log;
  }

  get hasFailed(): boolean {
    return this.#files.failed.includes(DIRECTORY);
  }

  async save(sources: Sources, compiled: CompiledSources): Promise<void> {
    if (this.#isReadOnly) return;
    // Yield, so that the pending ack is sent first.
    await new Promise((resolve) => setImmediate(resolve));
    const names = guardedPortsOf(compiled.snapshot);
    const stored = withBuffers(compiled, (bytes) => Buffer.from(bytes).toString("base64"));
    const isStored = await this.#files.storeGroup(DIRECTORY, [
      { path: GUARDED_PORTS, emptyFiles: { is: "add", names } },
      { path: pathOf(SOURCES), text: seal(SOURCES, this.#build, sources) },
      { path: pathOf(COMPILED), text: seal(COMPILED, this.#build, stored) },
      { path: REQUIRED },
      { path: pathOf(CHANGES) },
      { path: GUARDED_PORTS, emptyFiles: { is: "retain", names } },
    ]);
    this.#knownState = isStored ? await this.#fileState() : undefined;
  }

  async append(
    change: StoredChange,
    guarded: GuardedPortsChange,
    isRequired: boolean,
  ): Promise<boolean> {
    if (this.#isReadOnly) return true;
    if (this.#files.isPending(DIRECTORY) || (await this.#fileState()) !== this.#knownState)
      return false;
    const body = JSON.stringify(change);
    const guardedPorts = join(this.#files.directory, GUARDED_PORTS);
    await createEmptyFiles(guardedPorts, guarded.added);
    await appendDurably(this.#path(CHANGES), `${sha256Hex(body)} ${body}\n`);
    if (isRequired)
      await createEmptyFiles(join(this.#files.directory, REQUIRED), [markerOf(change)]);
    await removeFiles(guardedPorts, guarded.removed);
    this.#knownState = await this.#fileState();
    return true;
  }

  /** Changes with each save() and append(). */
  async #fileState(): Promise<string> {
    const states: string[] = [];
    for (const name of [SOURCES, CHANGES] as const) {
      const file = await stat(this.#path(name)).catch(() => undefined);
      states.push(`${file?.ino} ${file?.size} ${file?.mtimeMs}`);
    }
    return states.join();
  }

  get #hasChanges(): boolean {
    if (this.#ignoresChanges) return false;
    return this.#files.has(pathOf(CHANGES)) || this.#files.has(REQUIRED);
  }

  async loadCompiled(): Promise<CompiledSources | undefined> {
    // The stored snapshot is older than the changes, and may allow traffic that they deny.
    if (this.#hasChanges) return undefined;
    const stored = (await this.#load(COMPILED)) as CompiledSources | undefined;
    return stored && withBuffers(stored, (text) => sharedCopy(Buffer.from(`${text}`, "base64")));
  }

  async loadSources(): Promise<Sources | undefined> {
    // A read-only file system must not prevent the start.
    if (!this.#isReadOnly)
      await removeDrafts(join(this.#files.directory, DIRECTORY)).catch(() => undefined);
    const saved = (await this.#load(SOURCES)) as Sources | undefined;
    if (saved !== undefined && !this.#hasChanges) this.#knownState = await this.#fileState();
    if (saved === undefined || !this.#hasChanges) return saved;
    const changes = await this.#loadChanges();
    const [base, read] = [hashOfManifest(saved.manifest), new Set(changes.map(markerOf))];
    const required = await this.#files.names(REQUIRED);
    if (required.every((name) => read.has(name) || !name.startsWith(base)))
      return withChanges(saved, changes);
    const path = this.#path(CHANGES);
    this.#log.error("ignoring a stored configuration that has lost a change of a policy", { path });
    return undefined;
  }

  /** Reads up to the first corrupt line. */
  async #loadChanges(): Promise<readonly StoredChange[]> {
    const path = this.#path(CHANGES);
    const changes: StoredChange[] = [];
    try {
      const text = await this.#files.read(pathOf(CHANGES), STORED_BYTES_MAX);
      for (const line of text?.split("\n") ?? []) {
        const body = line.slice(line.indexOf(" ") + 1);
        if (line.startsWith(`${sha256Hex(body)} `)) changes.push(JSON.parse(body) as StoredChange);
        else if (line !== "") throw new Error("a line does not match its hash");
      }
    } catch (cause) {
      const reason = messageOf(cause);
      this.#log.error("cannot read the latest stored changes; using the earlier ones", {
        path,
        reason,
      });
    }
    return changes;
  }

  async loadPorts(): Promise<readonly (readonly [string, number])[]> {
    const compiled = (await this.#load(COMPILED, true)) as Partial<CompiledSources> | undefined;
    const { workloads } = (compiled?.snapshot ?? {}) as Partial<Snapshot>;
    if (!Array.isArray(workloads)) return [];
    return workloads.flatMap((workload: Partial<Snapshot["workloads"][number]>) =>
      typeof workload.outboundPort === "number"
        ? [[`${workload.namespace}/${workload.name}`, workload.outboundPort] as const]
        : [],
    );
  }

  /**
   * The hash stands in for schema validation: only save() writes these files, and their mode is
   * 0600.
   */
  async #load(file: StoredFile, ofAnyVersion = file !== COMPILED): Promise<unknown> {
    const path = this.#path(file);
    try {
      const text = await this.#files.read(pathOf(file), STORED_BYTES_MAX);
      if (text === undefined) return undefined;
      const opened = await unseal(file, text);
      if (opened === undefined) {
        this.#log.error("ignoring a corrupt stored configuration", { path });
        return undefined;
      }
      if (!ofAnyVersion && opened.build !== this.#build) return undefined;
      return JSON.parse(opened.body);
    } catch (cause) {
      const reason = messageOf(cause);
      this.#log.error("ignoring an unreadable stored configuration", { path, reason });
      return undefined;
    }
  }

  #path(file: StoredFile | typeof CHANGES): string {
    return join(this.#files.directory, pathOf(file));
  }
}

const DIRECTORY = "snapshot";
const SOURCES = "sources";
const COMPILED = "compiled";
const CHANGES = "changes.log";
const REQUIRED = "snapshot/required";
const markerOf = (change: StoredChange): string =>
  `${change.base}-${sha256Hex(JSON.stringify(change))}`;
type StoredFile = typeof SOURCES | typeof COMPILED;
const FORMAT = "ironmesh/1";

const pathOf = (file: StoredFile | typeof CHANGES): string =>
  `${DIRECTORY}/${file === CHANGES ? file : `${file}.json`}`;

/** Ignores changes with a different base. A crash left them behind after a newer save. */
function withChanges(saved: Sources, all: readonly StoredChange[]): Sources {
  const base = hashOfManifest(saved.manifest);
  const changes = all.filter((change) => change.base === base);
  const last = changes.at(-1);
  if (last === undefined) return saved;
  const byHash = new Map(saved.units.map((unit) => [unit.hash, unit]));
  let { units } = JSON.parse(saved.manifest.payload) as Manifest;
  for (const { pieces, added } of changes) {
    units = listOf(units, pieces);
    for (const unit of added) byHash.set(unit.hash, unit);
  }
  const payload = JSON.stringify({ ...last.manifest, units });
  return {
    manifest: { payload, signature: "", certificates: [] }, // a stored version is not verified again
    units: units.flatMap((hash) => byHash.get(hash) ?? []),
  };
}

/**
 * Converts each buffer of the packed tables. On disk they are base64, because JSON has no binary
 * type.
 */
function withBuffers(
  compiled: CompiledSources,
  convert: (buffer: SharedArrayBuffer) => SharedArrayBuffer | string,
): CompiledSources {
  const { snapshot, packed } = compiled;
  if (snapshot.parts === undefined || packed === undefined) return compiled;
  const converted = <T extends { readonly table: PackedTable }>(parts: T): T => {
    const { dictionary, records, index } = parts.table;
    const table = {
      dictionary: convert(dictionary),
      records: records.map(convert),
      index: index.map(convert),
    };
    return { ...parts, table };
  };
  return {
    ...compiled,
    snapshot: { ...snapshot, parts: converted(snapshot.parts) },
    packed: { ...packed, parts: converted(packed.parts) },
  };
}

function seal(what: StoredFile, build: string, value: unknown): string {
  const body = JSON.stringify(value);
  return `${FORMAT} ${what} ${sha256Hex(body)} ${build}\n${body}`;
}

async function unseal(
  what: StoredFile,
  text: string,
): Promise<{ build: string; body: string } | undefined> {
  const lineEnd = text.indexOf("\n");
  const [format, kind, hash, build = ""] = text.slice(0, Math.max(0, lineEnd)).split(" ");
  const body = text.slice(lineEnd + 1);
  if (format !== FORMAT || kind !== what || hash !== (await digestOf(body))) return undefined;
  return { build, body };
}

/** Like sha256Hex, but uses WebCrypto, which needs no module load. Startup waits for this hash. */
async function digestOf(text: string): Promise<string> {
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
  return Buffer.from(digest).toString("hex");
}
