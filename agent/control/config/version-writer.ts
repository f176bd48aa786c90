// Writes versions to disk, one at a time. Queued versions are coalesced, so a burst costs two
// writes. A change to a few parts is appended as a delta. The full files are rewritten when deltas
// pile up, and before the agent exits.

import type { ConfigUnit } from "#agent/api/session/session.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { guardedPortsChange } from "./guarded-ports.ts";
import { hashOfManifest, type SnapshotStore, type StoredChange } from "./snapshot-store.ts";
import { cachedUnit, openSources, type SlotEntry, type UnitCache, unitsOf } from "./unit-cache.ts";
import { type CompactManifest, changeBetween } from "./unit-list.ts";

export interface RunningVersion {
  readonly manifest: CompactManifest;
  readonly cache: UnitCache;
  readonly snapshot: Snapshot;
  /** Slots that belong to no part. */
  readonly slots: readonly SlotEntry[];
}

/** Limits the startup work after a crash, which replays all deltas. */
const APPENDED_MAX = 4_096;
const APPENDED_CHARS_MAX = 16 * 1_048_576;

interface OnDisk {
  readonly version: RunningVersion;
  /** hashOfManifest of the full files. */
  readonly base: string;
  /** Number of deltas appended since, and the size of their units. */
  readonly appended: number;
  readonly chars: number;
}

export interface VersionWriterDeps {
  readonly store: SnapshotStore;
  readonly log: Log;
  /** Called after each attempt to write a version. */
  onWritten?(): void;
}

export class VersionWriter {
  readonly #deps: VersionWriterDeps;
  /** The lowest version number for which no attempt has ended yet. */
  #unwrittenFrom: number | undefined;
  /** Undefined if unknown, or after a failed write. */
  #onDisk: OnDisk | undefined;
  #writing: Promise<void> | undefined;
  #next: { readonly version: RunningVersion; readonly isWhole: boolean } | undefined;
  /** Callers of written(). */
  readonly #waiting: (() => void)[] = [];

  constructor(deps: VersionWriterDeps) {
    this.#deps = deps;
  }

  /** See StorageReport.unstoredFrom. */
  get unstoredFrom(): number | undefined {
    return this.#deps.store.hasFailed === true ? 0 : this.#unwrittenFrom;
  }

  /** Records that the full files contain this version. */
  resume(version: RunningVersion, base: string): void {
    this.#onDisk = { version, base, appended: 0, chars: 0 };
  }

  write(version: RunningVersion, isWhole = false): void {
    this.#next = { version, isWhole };
    this.#unwrittenFrom = Math.min(this.#unwrittenFrom ?? Infinity, version.snapshot.version);
    this.#writing ??= this.#writeAll();
  }

  /** Resolves when the last version or a later one is on disk, or its write failed. It does not wait for changes to stop. */
  async written(): Promise<void> {
    if (this.#writing !== undefined) await new Promise<void>((done) => this.#waiting.push(done));
  }

  /**
   * Resolves when the full files contain the last version, or a write failed. The next start then
   * needs no compile.
   */
  async complete(): Promise<void> {
    for (;;) {
      while (this.#writing !== undefined) await this.#writing;
      if (this.#onDisk === undefined || this.#onDisk.appended === 0) return;
      this.write(this.#onDisk.version, true);
    }
  }

  async #writeAll(): Promise<void> {
    while (this.#next !== undefined) {
      const { version, isWhole } = this.#next;
      const before = isWhole ? undefined : this.#onDisk;
      this.#next = this.#onDisk = undefined;
      const waiting = this.#waiting.splice(0);
      try {
        // The store retries only full saves.
        const appended = before && (await this.#append(version, before).catch(() => undefined));
        this.#onDisk = appended ?? (await this.#save(version));
        this.#unwrittenFrom = this.#lowestAfter(version);
      } catch (cause) {
        const reason = messageOf(cause);
        this.#deps.log.error(
          "failed to write the configuration to disk; a restart would use an older version",
          { reason },
        );
      }
      this.#deps.onWritten?.();
      for (const done of waiting) done();
    }
    this.#writing = undefined;
    for (const done of this.#waiting.splice(0)) done();
  }

  /** The lowest number among the versions that the queued one stands for. */
  #lowestAfter({ snapshot }: RunningVersion): number | undefined {
    return this.#next && Math.min(snapshot.version + 1, this.#next.version.snapshot.version);
  }

  /** Resolves to undefined if the version must be saved in full. */
  async #append(version: RunningVersion, before: OnDisk): Promise<OnDisk | undefined> {
    const { store } = this.#deps;
    const [old, now] = [before.version, version];
    const dictionary = now.cache.parts?.table.dictionary;
    const isSmall = dictionary !== undefined && dictionary === old.cache.parts?.table.dictionary;
    // After a crash, the workloads' ports are read from the full files.
    if (!isSmall || portsOf(old.snapshot) !== portsOf(now.snapshot)) return undefined;
    const guarded = guardedPortsChange(old.snapshot, now.snapshot);
    if (guarded === undefined) return undefined;
    const isFull = before.appended >= APPENDED_MAX || before.chars > APPENDED_CHARS_MAX;
    if (isFull || store.append === undefined) return undefined;
    const { units, ...manifest } = now.manifest.parsed;
    const { pieces, added: hashes, removed } = changeBetween(old.manifest.parsed.units, units);
    const isRequired = hasSecurityPolicy(now, hashes) || hasSecurityPolicy(old, removed);
    const added = hashes.map((hash) => cachedUnit(now.cache, hash) as ConfigUnit);
    const change: StoredChange = { base: before.base, manifest, pieces, added };
    if (!(await store.append(change, guarded, isRequired))) return undefined;
    const chars = added.reduce((sum, { body }) => sum + body.length, before.chars);
    return { version, base: before.base, appended: before.appended + 1, chars };
  }

  async #save(version: RunningVersion): Promise<OnDisk> {
    const { cache, snapshot } = version;
    const manifest = version.manifest.signed;
    const opened = openSources(cache);
    const units = unitsIn(version, opened);
    const slots = [...version.slots, ...opened.flatMap((part) => part.slots)];
    const packed = cache.parts && {
      packed: { parts: cache.parts, core: [...cache.core.keys()], coreSlots: version.slots.length },
    };
    const base = hashOfManifest(manifest);
    const compiled = { manifestHash: base, snapshot, slots, ...packed };
    await this.#deps.store.save({ manifest, units }, compiled);
    return { version, base, appended: 0, chars: 0 };
  }
}

/** MeshConfig, KubernetesCluster and TrustDomain count too. Bodies are canonical JSON, and these resources are always in the core. */
const hasSecurityPolicy = ({ cache }: RunningVersion, hashes: readonly string[]): boolean =>
  hashes
    .flatMap((hash) => cache.core.get(hash) ?? [])
    .some(({ body }) =>
      /"apiVersion":"security\.istio\.io\/|"kind":"(MeshConfig|KubernetesCluster|TrustDomain)"/.test(
        body,
      ),
    );

/** All units of the version, in manifest order. */
export function unitsIn(
  version: RunningVersion | undefined,
  opened = version && openSources(version.cache),
): readonly ConfigUnit[] {
  if (version === undefined) return [];
  const byHash = unitsOf(version.cache, opened ?? []);
  return version.manifest.parsed.units.map((hash) => byHash.get(hash) as ConfigUnit);
}

/** The workloads' outbound ports that the redirect rules refer to, as one comparable string. */
export const portsOf = (snapshot: Snapshot | undefined): string =>
  (snapshot?.workloads ?? [])
    .map(({ namespace, name, outboundPort }) => `${namespace}/${name} ${outboundPort}`)
    .join();
