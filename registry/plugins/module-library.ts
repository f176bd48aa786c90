// The config server's Wasm modules: verified reads for agents, and a bounded store. A module that
// no resource pins stays for `meshctl resource undo` until a new module needs its space.
import { pinnedModules } from "#agent/api/extensions/plugin-resources.ts";
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import { Serial } from "#agent/base/serial.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { documentsInUse, type Store } from "#registry/store/store.ts";

/** Consul holds its whole store in memory. */
export const STORED_BYTES_MAX = 256 * 1_048_576;
/** Another request or server may be about to commit a resource that pins a module of this age. */
export const UNCOMMITTED_MS = 300_000;
/** All agents request a new module within seconds, and share one read of the store. */
const CACHE_MS = 30_000;

interface LibraryDeps {
  readonly store: Pick<Store, "modules" | "state">;
  readonly clock: Clock;
  readonly timers: Timers;
}

export class ModuleLibrary {
  readonly #bytesMax: number;
  readonly #deps: LibraryDeps;
  readonly #cache = new Map<string, { bytes: Promise<Uint8Array | undefined>; expiry: Timer }>();
  readonly #writes = new Serial();

  constructor(config: { readonly bytesMax: number }, deps: LibraryDeps) {
    this.#bytesMax = config.bytesMax;
    this.#deps = deps;
  }

  /** Undefined: the module is missing or damaged. Rejects with StoreUnavailable. */
  async read(sha256: string): Promise<Uint8Array | undefined> {
    const bytes = await this.#deps.store.modules.read(sha256);
    return bytes !== undefined && sha256Hex(bytes) === sha256 ? bytes : undefined;
  }

  readCached(sha256: string): Promise<Uint8Array | undefined> {
    const cached = this.#cache.get(sha256);
    if (cached !== undefined) return cached.bytes;
    const forget = (): void => {
      this.#cache.get(sha256)?.expiry.cancel();
      this.#cache.delete(sha256);
    };
    const bytes = this.read(sha256);
    this.#cache.set(sha256, { bytes, expiry: this.#deps.timers.after(CACHE_MS, forget) });
    bytes.then((found) => found ?? forget(), forget);
    return bytes;
  }

  /** Stores modules by their SHA-256, and removes the oldest unused ones. False: there is no space. */
  add(added: ReadonlyMap<string, Uint8Array>, isDryRun: boolean): Promise<boolean> {
    const { store, clock } = this.#deps;
    return this.#writes.run(async () => {
      const pinned = new Set(
        documentsInUse(await store.state()).flatMap((one) => pinnedModules(one)),
      );
      const others = (await store.modules.list()).filter(({ sha256 }) => !added.has(sha256));
      const sizes = [
        ...others.map(({ size }) => size),
        ...added.values().map(({ length }) => length),
      ];
      let excess = sizes.reduce((sum, size) => sum + size, -this.#bytesMax);
      const evicted = others
        .filter(
          (one) => !pinned.has(one.sha256) && one.storedAtMs + UNCOMMITTED_MS <= clock.wallMs(),
        )
        .sort((a, b) => a.storedAtMs - b.storedAtMs)
        .filter(({ size }) => {
          excess -= size;
          return excess + size > 0;
        });
      if (excess > 0 || isDryRun) return excess <= 0;
      for (const { sha256 } of evicted) await store.modules.remove(sha256);
      // Writing an unpinned module again renews its age.
      for (const [sha256, bytes] of added)
        if (!pinned.has(sha256) || (await this.read(sha256)) === undefined)
          await store.modules.write(sha256, bytes, clock.wallMs());
      return true;
    });
  }

  stop(): void {
    for (const { expiry } of this.#cache.values()) expiry.cancel();
    this.#cache.clear();
  }
}
