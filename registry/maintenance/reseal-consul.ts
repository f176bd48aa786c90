// Replaces the MACs of a mesh's values in Consul (store/seal.ts), for a new mesh secret.
import { forEachConcurrently } from "#agent/base/for-each-concurrently.ts";
import type { ConsulClient } from "#registry/consul/client.ts";
import { PREFIX_DEFAULT } from "#registry/store/consul.ts";
import { PARTS_AT_ONCE } from "#registry/store/consul-parts.ts";
import type { Sealer } from "#registry/store/seal.ts";

/** Throws if a server has announced itself. It would go on writing with the old key. */
export async function requireNoServer(consul: ConsulClient, sealer: Sealer): Promise<void> {
  const { value: entries } = await consul.getBelow(`${PREFIX_DEFAULT}/servers/`);
  const urls = entries
    .filter(({ session }) => session !== undefined)
    .flatMap(({ key, value }) => sealer.open(key, value) ?? []);
  if (urls.length > 0)
    throw new Error(
      `config servers are running at ${urls.join(", ")}: stop all servers first. Consul lists a crashed server for up to 20 s`,
    );
}

/**
 * Seals each value of `previous` with `next`, and leaves other values alone. The head is first, so
 * that no server with the old secret starts afterwards. Rejects with ConsulFailure.
 */
export async function resealConsul(
  consul: ConsulClient,
  previous: Sealer,
  next: Sealer,
): Promise<void> {
  const reseal = async (key: string): Promise<void> => {
    const { value: entry } = await consul.getKey(key);
    const text = entry && previous.open(key, entry.value);
    if (entry === undefined || text === undefined) return;
    const value = next.seal(key, text);
    const index = await consul.transact([{ verb: "cas", key, value, index: entry.modifyIndex }]);
    if (index === undefined) throw new Error(`a running server has changed ${key} in Consul`);
  };
  await reseal(`${PREFIX_DEFAULT}/head`);
  await requireNoServer(consul, previous);
  await forEachConcurrently(PARTS_AT_ONCE, await consul.keysBelow(`${PREFIX_DEFAULT}/`), reseal);
}
