// Applies configuration versions: compiles a manifest and its units into the snapshot that this
// agent runs.
//
//   none --accept--> running(N) --accept(M >= N, or a higher epoch)--> running(M)
//                        ^------- reject (compile errors, lower version, missing unit): N stays
//
// The last good version is persisted soon afterwards, and the agent starts from it. Sockets and
// signatures are handled by the server session.

import {
  type ConfigUnit,
  type Manifest,
  type SignedManifest,
  STEP_PREFIX,
  type UnitBody,
} from "#agent/api/session/session.ts";
import type { PendingUnit } from "#agent/api/staging/stage-report.ts";
import { assert } from "#agent/base/assert.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { Serial } from "#agent/base/serial.ts";
import type { Compiled, CompileInput } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { type CompiledSources, hashOfManifest, type Sources } from "./snapshot-store.ts";
import { cachedUnit, openSources, type UnitCache } from "./unit-cache.ts";
import { CompactManifest, changeBetween, unsigned } from "./unit-list.ts";
import {
  ABANDONED,
  compileVersion,
  PACKED_FROM_SERVICES,
  type ThreadCompiler,
  type VersionChange,
} from "./version-compiler.ts";
import {
  portsOf,
  type RunningVersion,
  unitsIn,
  VersionWriter,
  type VersionWriterDeps,
} from "./version-writer.ts";

export interface Position {
  readonly epoch: number;
  readonly version: number;
}

/**
 * Why a version was rejected. On `unit_missing`, request all units again. Other reasons are
 * reported to the server unchanged.
 */
export type VersionRejection =
  | { readonly is: "unit_missing"; readonly count: number }
  | { readonly is: "refused"; readonly reasons: readonly string[] };

export interface ConfigApplierConfig {
  readonly host: string;
  /** Range of shared-memory slots that compile() may allocate: [slotFirst, slotCapacity). */
  readonly slotFirst: number;
  readonly slotCapacity: number;
  /** Default: PACKED_FROM_SERVICES. */
  readonly packsFromServices?: number | undefined;
}

export interface ConfigApplierDeps extends VersionWriterDeps {
  /** The compiler. loadCompiler() loads it lazily. */
  compile(input: CompileInput): Promise<Compiled> | Compiled;
  /** Runs large compiles off the main thread. */
  readonly threadCompiler?: ThreadCompiler | undefined;
  /** This host's addresses, read at each compile. */
  hostAddresses(): readonly string[];
  /** Zeroes reassigned slots before the snapshot that uses them goes live. */
  clearSlots(slots: readonly number[]): void;
  /** Resolves when the snapshot is served. The ack to the server follows. */
  onSnapshot(snapshot: Snapshot): Promise<void> | void;
  /** If absent, versions with a pending change are rejected. */
  readonly steps?: PendingGate | undefined;
}

export interface PendingGate {
  /** `pending` means that the version runs, but is not written to disk until persist(). */
  evaluate(
    steps: readonly PendingUnit[],
  ): Promise<"settled" | "pending" | { readonly refusal: string }>;
  /** Called when a version from the server is served. */
  update(steps: readonly PendingUnit[]): void;
}

/** Compiles with a lazily loaded compiler, which keeps it and its dependencies out of startup. */
export async function loadCompiler(input: CompileInput): Promise<Compiled> {
  return (await import("#agent/policy/compile/compile.ts")).compile(input);
}

type FindUnit = (hash: string) => ConfigUnit | undefined;

export class ConfigApplier {
  /** False while the running version is the stored one, even if this process has compiled it anew. */
  hasServerVersion = false;
  readonly #config: ConfigApplierConfig;
  readonly #deps: ConfigApplierDeps;
  #slots: SlotAllocator;
  #ports = new PortAllocator();
  #running: RunningVersion | undefined;
  /** Cache of unpacked sources. An entry lives only while a caller references it. */
  readonly #sources = new WeakMap<RunningVersion, WeakRef<Sources>>();
  #snapshot: Snapshot | undefined;
  /** Set between bootCompiled() and bootSources(). */
  #booted: Pick<CompiledSources, "manifestHash" | "packed"> | undefined;
  readonly #writer: VersionWriter;
  /** The last version without a pending change. */
  #settled: RunningVersion | undefined;
  /** Persists the running version. Undefined if that version has no pending change. */
  #persistPending: (() => void) | undefined;
  /** Serializes the processing of versions, across all connections. */
  readonly #queue = new Serial();

  constructor(config: ConfigApplierConfig, deps: ConfigApplierDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#slots = new SlotAllocator(config.slotFirst, config.slotCapacity);
    this.#writer = new VersionWriter(deps);
  }

  get snapshot(): Snapshot | undefined {
    return this.#snapshot;
  }

  /** See StorageReport.unstoredFrom. */
  get unstoredFrom(): number | undefined {
    return this.#writer.unstoredFrom;
  }

  /** The running version's sources, for old processes. Each version has a new object. */
  get sources(): Sources | undefined {
    const version = this.#running;
    if (version === undefined) return undefined;
    const known = this.#sources.get(version)?.deref();
    const sources = known ?? { manifest: version.manifest.signed, units: unitsIn(version) };
    this.#sources.set(version, new WeakRef(sources));
    return sources;
  }

  /** All slot assignments, including those of packed services, which this unpacks. */
  get slotKeys(): SlotAllocator["entries"] {
    const opened = this.#running === undefined ? [] : openSources(this.#running.cache);
    return [...this.#slots.entries, ...opened.flatMap(({ slots }) => slots)];
  }

  /**
   * In an old process: runs the serving agent's version, even a lower one, and never persists it.
   */
  applyFromSuccessor({
    manifest: signed,
    units,
  }: Sources): Promise<Result<Position, VersionRejection>> {
    return this.#queue.run(async () => {
      this.#deps.threadCompiler?.resume();
      // Compare units, not manifests: after an undone step, the same manifest has newer units.
      if (this.unitHashes.join() === units.map(({ hash }) => hash).join()) return ok(this.position);
      const byHash = new Map(units.map((unit) => [unit.hash, unit]));
      const manifest = { ...(JSON.parse(signed.payload) as Manifest), units: [...byHash.keys()] };
      const change = this.#changeTo(manifest, (hash) => byHash.get(hash));
      const payload = JSON.stringify(manifest);
      return change.ok ? this.#run(change.value, { ...signed, payload }, true) : change;
    });
  }

  /** The running epoch and version, as sent in the hello message. */
  get position(): Position {
    const { epoch, version } = this.#snapshot ?? { epoch: 0, version: 0 };
    return { epoch, version };
  }

  /** The running version's receipt. See Manifest. */
  get receipt(): string | undefined {
    return this.#running?.manifest.parsed.receipt;
  }

  /** Hashes of the running version's units, in its order. */
  get unitHashes(): readonly string[] {
    return this.#running?.manifest.parsed.units ?? [];
  }

  unit(hash: string): ConfigUnit | undefined {
    return this.#running && cachedUnit(this.#running.cache, hash);
  }

  /**
   * First startup phase: serves the last good snapshot from disk. Resolves to true if there was
   * one.
   */
  async bootCompiled(): Promise<boolean> {
    const stored = await this.#deps.store.loadCompiled();
    if (stored === undefined || stored.snapshot.host.name !== this.#config.host) {
      this.#ports = new PortAllocator(await this.#deps.store.loadPorts());
      return false;
    }
    const { snapshot } = stored;
    this.#slots = new SlotAllocator(
      this.#config.slotFirst,
      this.#config.slotCapacity,
      stored.slots,
    );
    this.#ports = new PortAllocator(
      snapshot.workloads.map(({ namespace, name, outboundPort }) => [
        `${namespace}/${name}`,
        outboundPort,
      ]),
    );
    this.#snapshot = snapshot;
    this.#booted = { manifestHash: stored.manifestHash, packed: stored.packed };
    await this.#deps.onSnapshot(snapshot);
    const { epoch, version } = snapshot;
    this.#deps.log.info("serving the last good version from disk", { epoch, version });
    return true;
  }

  /**
   * Second startup phase, off the critical path: loads the stored sources, and compiles them if the
   * stored snapshot was built from others.
   */
  bootSources(): Promise<void> {
    return this.#queue.run(() => this.#readSources());
  }

  async #readSources(): Promise<void> {
    const sources = await this.#deps.store.loadSources();
    if (sources === undefined) return;
    const manifest = JSON.parse(sources.manifest.payload) as Manifest;
    if (manifest.host !== this.#config.host || isLower(manifest, this.position)) return;
    const byHash = new Map(sources.units.map((unit) => [unit.hash, unit]));
    if (this.#resume(sources.manifest, manifest, byHash)) return;
    const change = this.#changeTo(manifest, (hash) => byHash.get(hash));
    const accepted = change.ok ? await this.#run(change.value, sources.manifest) : change;
    if (!accepted.ok && !isAbandoned(accepted.error)) {
      this.#deps.log.error("the stored version does not compile; waiting for the server", {
        version: manifest.version,
        reasons: reasonsOf(accepted.error),
      });
    }
  }

  /**
   * Returns true if the stored snapshot was built from these sources. It then becomes the running
   * version.
   */
  #resume(
    signed: SignedManifest,
    parsed: Manifest,
    units: ReadonlyMap<string, ConfigUnit>,
  ): boolean {
    const { manifestHash, packed } = this.#booted ?? {};
    const snapshot = this.#snapshot;
    this.#booted = undefined;
    if (snapshot === undefined || manifestHash !== hashOfManifest(signed)) return false;
    const manifest = new CompactManifest(signed, parsed);
    const core = packed?.core.map((hash) => [hash, units.get(hash) as ConfigUnit] as const);
    const cache: UnitCache = { core: core ? new Map(core) : units, parts: packed?.parts };
    this.#slots.forget(
      this.#slots.entries.slice(packed?.coreSlots ?? Infinity).map(([key]) => key),
    );
    this.#running = { manifest, cache, snapshot, slots: this.#slots.entries };
    this.#settled = this.#running;
    this.#writer.resume(this.#running, manifestHash);
    return true;
  }

  /**
   * Validates, compiles and runs a version. `arrived` holds the units sent with this manifest; the
   * running version's units are cached. The caller has verified the manifest's signature, host and
   * origin.
   */
  accept(
    manifest: Manifest,
    signed: SignedManifest,
    arrived: ReadonlyMap<string, ConfigUnit>,
  ): Promise<Result<Position, VersionRejection>> {
    return this.#queue.run(() => this.#accept(manifest, signed, arrived));
  }

  async #accept(
    manifest: Manifest,
    signed: SignedManifest,
    arrived: ReadonlyMap<string, ConfigUnit>,
  ): Promise<Result<Position, VersionRejection>> {
    const running = this.position;
    if (isLower(manifest, running)) {
      const reason = `version ${manifest.epoch}.${manifest.version} is lower than the running version ${running.epoch}.${running.version}: if the server was restored from a backup, start it once with --new-epoch`;
      return err({ is: "refused", reasons: [reason] });
    }
    const change = this.#changeTo(manifest, (hash) => arrived.get(hash) ?? this.unit(hash));
    if (!change.ok) return change;
    const { steps } = this.#deps;
    const pending = pendingUnitsIn(change.value);
    const verdict = pending.length === 0 ? "settled" : await steps?.evaluate(pending);
    if (typeof verdict !== "string")
      return err({
        is: "refused",
        reasons: [verdict?.refusal ?? "this process cannot run pending changes"],
      });
    const accepted = await this.#run(change.value, signed, verdict === "pending");
    this.hasServerVersion ||= accepted.ok;
    if (accepted.ok) steps?.update(pending);
    if (accepted.ok && verdict === "pending") await this.#storeWithout(manifest);
    return accepted;
  }

  /**
   * Persists the running version without its pending change. The result has an older version number
   * and no signature, because the server never issued it.
   */
  async #storeWithout(pending: Manifest): Promise<void> {
    const { withoutPending } = await import("./without-pending.ts");
    const [running, settled] = [this.#running, this.#settled].map(
      (version) => version && { hashes: version.manifest.parsed.units, core: version.cache.core },
    );
    const without = running && withoutPending(running, settled);
    if (without === undefined) return;
    const older = this.#settled?.manifest.parsed ?? { ...pending, version: pending.version - 1 };
    const manifest = { ...older, units: without.hashes };
    const signed = unsigned(manifest);
    const change = this.#changeTo(manifest, (hash) => without.restored.get(hash));
    const built = change.ok ? await this.#compile(change.value, signed) : change;
    if (!built.ok) {
      const reasons = reasonsOf(built.error);
      this.#deps.log.error("failed to store the changes made during a step", { reasons });
      return;
    }
    this.#settled = built.value.version;
    this.#writer.write(this.#settled);
  }

  /** `find` looks up the units that the running version lacks. */
  #changeTo(manifest: Manifest, find: FindUnit): Result<VersionChange, VersionRejection> {
    const { added: hashes, removed } = changeBetween(this.unitHashes, manifest.units);
    const added = hashes.flatMap((hash) => find(hash) ?? []);
    if (added.length < hashes.length)
      return err({ is: "unit_missing", count: hashes.length - added.length });
    return ok({ manifest, added, removed, running: this.#running });
  }

  /** Persists the running version although its change is pending. Resolves when it is on disk. */
  async persist(): Promise<void> {
    await this.#queue.run(async () => this.#persistPending?.());
    await this.#writer.written();
  }

  /**
   * Reverts to the last version without a pending change. Resolves to false if that version already
   * runs.
   */
  fallBack(): Promise<boolean> {
    return this.#queue.run(async () => {
      if (this.#persistPending === undefined || this.#settled === undefined) return false;
      const { manifest, cache } = this.#settled;
      const change = this.#changeTo(manifest.parsed, (hash) => cachedUnit(cache, hash));
      return change.ok && (await this.#run(change.value, manifest.signed)).ok;
    });
  }

  /** Resolves when all writes are done and the full files contain the last version. */
  flush(): Promise<void> {
    // Otherwise the compiled version would go live and be written after a successor has read the
    // files.
    this.#deps.threadCompiler?.abandon();
    return this.#writer.complete();
  }

  /** Resumes after flush() when the successor has failed. Also undoes a pending change. */
  resume(): void {
    this.#deps.threadCompiler?.resume();
    void this.fallBack();
  }

  /** Has no side effects: the slot and port assignments are drafts. */
  async #compile(change: VersionChange, signed: SignedManifest) {
    const compiled = await compileVersion(change, {
      compile: (input) => this.#deps.compile(input),
      threadCompiler: this.#deps.threadCompiler,
      host: { name: this.#config.host, addresses: this.#deps.hostAddresses() },
      slots: this.#slots,
      ports: this.#ports,
      packsFromServices: this.#config.packsFromServices ?? PACKED_FROM_SERVICES,
    });
    if (!compiled.ok) return err<VersionRejection>({ is: "refused", reasons: compiled.error });
    const { snapshot, cache, slots, ports } = compiled.value;
    const manifest = new CompactManifest(signed, change.manifest);
    return ok({ slots, ports, version: { manifest, cache, snapshot, slots: slots.entries } });
  }

  async #run(
    change: VersionChange,
    signed: SignedManifest,
    isPending = false,
  ): Promise<Result<Position, VersionRejection>> {
    const { manifest } = change;
    const position = { epoch: manifest.epoch, version: manifest.version };
    const built = await this.#compile(change, signed);
    if (!built.ok) return built;
    assert(
      change.running === this.#running,
      "a version is compiled against the one that it replaces",
    );
    const { version, slots, ports } = built.value;
    const { snapshot } = version;
    this.#deps.clearSlots(this.#slots.adopt(slots));
    this.#ports.adopt(ports);
    const hasNewPorts = portsOf(snapshot) !== portsOf(this.#snapshot);
    this.#snapshot = snapshot;
    this.#running = version;
    this.#booted = undefined;
    const save = (): void => {
      this.#settled = version;
      this.#persistPending = undefined;
      this.#writer.write(version);
    };
    if (isPending) this.#persistPending = save;
    // New ports must be saved before any rule points to them. Otherwise, traffic and the ack need
    // not wait for the disk.
    if (hasNewPorts && !isPending) save();
    await this.#deps.onSnapshot(snapshot);
    if (!hasNewPorts && !isPending) save();
    this.#deps.log.info("running a new version", { ...position, units: manifest.units.length });
    const closed = snapshot.failClosed?.map(({ document }) => document);
    if (closed !== undefined)
      this.#deps.log.warn(
        "cannot fully enforce these resources, so they fail closed; upgrade this agent",
        {
          closed,
        },
      );
    return ok(position);
  }
}

export const isLower = (a: Position, than: Position): boolean =>
  a.epoch < than.epoch || (a.epoch === than.epoch && a.version < than.version);

/** True if the compile was cancelled, so nothing is wrong with the version. */
export const isAbandoned = (rejection: VersionRejection): boolean =>
  reasonsOf(rejection) === ABANDONED;

export const reasonsOf = (rejection: VersionRejection): readonly string[] =>
  rejection.is === "refused"
    ? rejection.reasons
    : [`${rejection.count} units of the version are missing`];

function pendingUnitsIn({ added, removed, running }: VersionChange): readonly PendingUnit[] {
  const unit = [...added, ...(running?.cache.core.values() ?? [])].find(
    ({ hash, body }) => body.startsWith(STEP_PREFIX) && !removed.includes(hash),
  );
  return unit ? (JSON.parse(unit.body) as Extract<UnitBody, { is: "step" }>).steps : [];
}
