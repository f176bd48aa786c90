// The last good version on disk, so that an agent serves without its server, after a reboot too. Two files: `sources.json` has
// the manifest and its units, `compiled.json` the Snapshot made of them. A boot reads only the second: no compiler, no zod, one
// JSON.parse. Each file's first line names its format and the SHA-256 of what follows, so a torn or altered one is noticed,
// told and passed over. Sources are written first: after a crash between the two the newer sources are compiled again.
// In a large mesh small changes are appended to a third file, `changes.log`, a sealed line each. The next save() removes it.
import { existsSync, statSync } from "node:fs";
import { join } from "node:path";
import type { ConfigUnit, Manifest, SignedManifest } from "../../api/session/session.ts";
import type { Log } from "../../base/log.ts";
import {
  appendDurably,
  readIfExists,
  removeDrafts,
  removeDurably,
  writeDurably,
} from "../../os/files/atomic-file.ts";
import { sha256Hex } from "../../pki/sha256.ts";
import { type PackedTable, sharedCopy } from "../../policy/packed-table.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import { forOlderAgents, originalSources, type StoredSources } from "./older-sources.ts";
import type { PackedSources } from "./unit-cache.ts";
import { type ListPiece, listOf } from "./unit-list.ts";

/** What the manifest of a version names, all of it. */
export interface Sources {
  readonly manifest: SignedManifest;
  readonly units: readonly ConfigUnit[];
}

export interface CompiledSources {
  /** See hashOfManifest: says of which sources this was made. */
  readonly manifestHash: string;
  readonly snapshot: Snapshot;
  /** SlotBook.entries when it went live. */
  readonly slots: readonly (readonly [key: string, slot: number])[];
  /** Present where the snapshot has parts. */
  readonly packed?:
    | {
        readonly parts: PackedSources;
        /** Hashes of the units in no part. */
        readonly core: readonly string[];
        /** The first so many of `slots` belong to no part. */
        readonly coreSlots: number;
      }
    | undefined;
}

/** A version, as its difference from the one stored before it. */
export interface StoredChange {
  /** hashOfManifest of the last save(). */
  readonly base: string;
  readonly manifest: Omit<Manifest, "units">;
  readonly pieces: readonly ListPiece[];
  readonly added: readonly ConfigUnit[];
}

export interface SnapshotStore {
  save(sources: Sources, compiled: CompiledSources): Promise<void>;
  /** Absent: every version is saved whole. After an error, the next write must be a save().
   *  False: nothing was written, because another process has changed the files. */
  append?(change: StoredChange): Promise<boolean>;
  /** Undefined: there is none, it is damaged, changes were appended since, or another build wrote it, whose compiler may read policies otherwise. */
  loadCompiled(): Promise<CompiledSources | undefined>;
  loadSources(): Promise<Sources | undefined>;
  /** Outbound ports of the workloads, whichever build of the agent wrote them: an update must not give a port to another workload,
   *  while rules of before still send the first one's connections there. Empty: nothing was stored. */
  loadPorts(): Promise<readonly (readonly [workload: string, port: number])[]>;
}

/** More than any mesh has; a file beyond it is not ours. */
export const STORED_BYTES_MAX = 512 * 1_048_576;

export const hashOfManifest = (manifest: SignedManifest): string => sha256Hex(manifest.payload);

export class DiskSnapshotStore implements SnapshotStore {
  readonly #directory: string;
  readonly #build: string;
  readonly #isReadOnly: boolean;
  readonly #log: Log;
  /** #fileState when this process last read or wrote the files. A successor that fails may have written them since. */
  #knownState: string | undefined;

  /** `build`: see AGENT_BUILD. Read-only is for a process that is not the agent. */
  constructor(
    config: { stateDir: string; build: string; isReadOnly?: boolean },
    deps: { log: Log },
  ) {
    this.#directory = join(config.stateDir, "snapshot");
    this.#build = config.build;
    this.#isReadOnly = config.isReadOnly ?? false;
    this.#log = deps.log;
  }

  async save(sources: Sources, compiled: CompiledSources): Promise<void> {
    if (this.#isReadOnly) return;
    // First what is under way: the ack.
    await new Promise((resolve) => setImmediate(resolve));
    await writeDurably(this.#path(SOURCES), seal(SOURCES, this.#build, forOlderAgents(sources)));
    const stored = withBuffers(compiled, (bytes) => Buffer.from(bytes).toString("base64"));
    await writeDurably(this.#path(COMPILED), seal(COMPILED, this.#build, stored));
    if (this.#hasChanges) await removeDurably(this.#path(CHANGES));
    this.#knownState = this.#fileState;
  }

  async append(change: StoredChange): Promise<boolean> {
    if (this.#isReadOnly) return true;
    if (this.#fileState !== this.#knownState) return false;
    const body = JSON.stringify(change);
    await appendDurably(this.#path(CHANGES), `${sha256Hex(body)} ${body}\n`);
    this.#knownState = this.#fileState;
    return true;
  }

  /** Changes with each save() and append(). */
  get #fileState(): string {
    const files = [this.#path(SOURCES), this.#path(CHANGES)];
    return files
      .map((path) => statSync(path, { throwIfNoEntry: false }))
      .map((file) => `${file?.ino} ${file?.size} ${file?.mtimeMs}`)
      .join();
  }

  get #hasChanges(): boolean {
    return existsSync(this.#path(CHANGES));
  }

  async loadCompiled(): Promise<CompiledSources | undefined> {
    // The snapshot on disk is older than the changes, and may allow what they forbid.
    if (this.#hasChanges) return undefined;
    const stored = (await this.#load(COMPILED)) as CompiledSources | undefined;
    return stored && withBuffers(stored, (text) => sharedCopy(Buffer.from(`${text}`, "base64")));
  }

  async loadSources(): Promise<Sources | undefined> {
    if (!this.#isReadOnly) await removeDrafts(this.#directory);
    const stored = (await this.#load(SOURCES)) as StoredSources | undefined;
    const saved = stored && originalSources(stored);
    if (saved !== undefined && !this.#hasChanges) this.#knownState = this.#fileState;
    return saved && this.#hasChanges ? withChanges(saved, await this.#loadChanges()) : saved;
  }

  /** Up to the first damaged line. */
  async #loadChanges(): Promise<readonly StoredChange[]> {
    const path = this.#path(CHANGES);
    const changes: StoredChange[] = [];
    try {
      for (const line of (await readIfExists(path, STORED_BYTES_MAX))?.split("\n") ?? []) {
        const body = line.slice(line.indexOf(" ") + 1);
        if (line.startsWith(`${sha256Hex(body)} `)) changes.push(JSON.parse(body) as StoredChange);
        else if (line !== "") throw new Error("a line does not match its hash");
      }
    } catch (cause) {
      const reason = cause instanceof Error ? cause.message : "unknown";
      this.#log.error("cannot read the last stored changes; using those before", { path, reason });
    }
    return changes;
  }

  async loadPorts(): Promise<readonly (readonly [string, number])[]> {
    const compiled = (await this.#load(COMPILED, true)) as Partial<CompiledSources> | undefined;
    const { workloads } = (compiled?.snapshot ?? {}) as Partial<Snapshot>;
    if (!Array.isArray(workloads)) return [];
    return workloads.flatMap((one: Partial<Snapshot["workloads"][number]>) =>
      typeof one.outboundPort === "number"
        ? [[`${one.namespace}/${one.name}`, one.outboundPort] as const]
        : [],
    );
  }

  /** The hash vouches for the shape: only save() writes these files, and they are ours alone (0600). */
  async #load(file: StoredFile, ofAnyVersion = file !== COMPILED): Promise<unknown> {
    const path = this.#path(file);
    try {
      const text = await readIfExists(path, STORED_BYTES_MAX);
      if (text === undefined) return undefined;
      const opened = await unseal(file, text);
      if (opened === undefined) {
        this.#log.error("a stored version is damaged and passed over", { path });
        return undefined;
      }
      if (!ofAnyVersion && opened.build !== this.#build) return undefined;
      return JSON.parse(opened.body);
    } catch (cause) {
      const reason = cause instanceof Error ? cause.message : "unknown";
      this.#log.error("a stored version cannot be read and is passed over", { path, reason });
      return undefined;
    }
  }

  #path(file: StoredFile | typeof CHANGES): string {
    return join(this.#directory, file === CHANGES ? file : `${file}.json`);
  }
}

const SOURCES = "sources";
const COMPILED = "compiled";
const CHANGES = "changes.log";
type StoredFile = typeof SOURCES | typeof COMPILED;
const FORMAT = "ironmesh/1";

/** Changes of another base are ignored: a crash, or an older agent, left them behind after a newer save. */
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

/** JSON has no bytes, so on disk base64 stands in the place of each buffer of the packed tables. */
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
      ...{ records: records.map(convert), index: index.map(convert) },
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

/** As sha256Hex, by the runtime's WebCrypto, which needs no loading: a start waits for this one. */
async function digestOf(text: string): Promise<string> {
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
  return Buffer.from(digest).toString("hex");
}
