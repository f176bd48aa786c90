// The ModuleStore in Consul's KV store. A module has an index entry and numbered parts. The entry is
// written first and removed last, so that list() also finds the remains of an interrupted change.
// Nothing is sealed here, because the sealed resources pin each module by its SHA-256.
import type { ConsulClient, Entry } from "#registry/consul/client.ts";
import { withStoreErrors } from "#registry/store/consul-parts.ts";
import type { ModuleStore, StoredModule } from "./module-store.ts";

/** In base64, a part stays below Consul's limit of 512 KiB for a value. */
const PART_BYTES = 360 * 1_024;

export function consulModules(prefix: string, consul: ConsulClient): ModuleStore {
  const index = `${prefix}/module-index/`;
  const partsOf = (sha256: string): string => `${prefix}/module-parts/${sha256}/`;
  const parseEntry = ({ key, value }: Entry): StoredModule => {
    const [, size = 0, storedAtMs = 0] = /^(\d{1,8}) (\d{1,15})$/.exec(value)?.map(Number) ?? [];
    return { sha256: key.slice(index.length), size, storedAtMs };
  };
  const guarded =
    <A extends unknown[], T>(work: (...args: A) => Promise<T>) =>
    (...args: A) =>
      withStoreErrors(work(...args), "Wasm modules are unavailable");
  return {
    list: guarded(async () => (await consul.getBelow(index)).value.map(parseEntry)),
    read: guarded(async (sha256) => {
      const { value: entry } = await consul.getKey(index + sha256);
      if (entry === undefined) return undefined;
      const bytes = Buffer.alloc(parseEntry(entry).size);
      for (let at = 0; at < bytes.length; at += PART_BYTES) {
        const { value: part } = await consul.getKey(partsOf(sha256) + at);
        if (part === undefined) return undefined;
        bytes.write(part.value, at, "base64");
      }
      return bytes;
    }),
    write: guarded(async (sha256, bytes, atMs) => {
      await consul.putKey(index + sha256, `${bytes.length} ${Math.floor(atMs)}`);
      for (let at = 0; at < bytes.length; at += PART_BYTES)
        await consul.putKey(
          partsOf(sha256) + at,
          Buffer.from(bytes.subarray(at, at + PART_BYTES)).toString("base64"),
        );
    }),
    remove: guarded(async (sha256) => {
      for (const key of [...(await consul.keysBelow(partsOf(sha256))), index + sha256])
        await consul.transact([{ verb: "delete", key }]);
    }),
  };
}
