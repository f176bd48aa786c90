// The probe results that differ from the running version, as their hosts have reported them
// (readiness-sync.ts). They are stored, so that a restart or an upgrade loses no endpoint.
import type { Log } from "#agent/base/log.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { listedReadiness } from "#agent/policy/lookup/readiness.ts";
import type { ReadinessByKey, Snapshot } from "#agent/policy/snapshot.ts";

const FILE = "readiness.json";
const FILE_BYTES_MAX = 4 * 1_048_576;

export interface OverridesDeps {
  readonly files: Pick<StateFiles, "read" | "store">;
  readonly log: Log;
}

export class ReadinessOverrides {
  /** The running version's probed endpoints. */
  listed: ReadonlyMap<string, boolean> = new Map();
  readonly #deps: OverridesDeps;
  readonly #overrides = new Map<string, boolean>();
  #stored = "{}";

  constructor(deps: OverridesDeps) {
    this.#deps = deps;
  }

  get all(): ReadinessByKey {
    return Object.fromEntries(this.#overrides);
  }

  /** Call it before the first snapshot. Never rejects. */
  async load(): Promise<void> {
    try {
      this.#stored = (await this.#deps.files.read(FILE, FILE_BYTES_MAX)) ?? "{}";
      for (const [key, isReady] of Object.entries(JSON.parse(this.#stored)))
        if (typeof isReady === "boolean") this.#overrides.set(key, isReady);
    } catch (cause) {
      this.#deps.log.warn("ignoring the stored readiness", { file: FILE, cause: String(cause) });
    }
  }

  /** An override ends when a version agrees with it, or no longer lists its endpoint as probed. */
  useSnapshot(snapshot: Snapshot): void {
    this.listed = listedReadiness(snapshot);
    for (const [key, isReady] of this.#overrides) this.set(key, isReady);
  }

  /** Undefined restores the version's state. Returns true if the overrides have changed. */
  set(key: string, isReady: boolean | undefined): boolean {
    if (isReady === undefined || this.listed.get(key) !== !isReady)
      return this.#overrides.delete(key);
    if (this.#overrides.has(key)) return false;
    this.#overrides.set(key, isReady);
    return true;
  }

  replace(overrides: ReadinessByKey): void {
    this.#overrides.clear();
    for (const [key, isReady] of Object.entries(overrides)) this.#overrides.set(key, isReady);
  }

  /** Writes only after a change. */
  store(): void {
    const text = JSON.stringify(this.all);
    if (text !== this.#stored) void this.#deps.files.store(FILE, text);
    this.#stored = text;
  }
}
