// Replaces the mesh secret while all servers are stopped (docs/design/trust.md). The new secret is
// on disk before its first use, and each step skips finished work. So a second run completes an
// interrupted one.
import { messageOf } from "#agent/base/errors.ts";
import { ok } from "#agent/base/result.ts";
import type { ConsulAccess } from "#agent/io/consul/access.ts";
import { reencryptEdits } from "#registry/changes/undo-log.ts";
import { type MeshKeys, SecretRotation } from "#registry/keys/mesh-secret.ts";
import { SecretCipher } from "#registry/keys/secret-cipher.ts";
import type { ConsulStoreDeps } from "#registry/store/consul.ts";
import { openConsulClient, openConsulStore } from "#registry/store/open-consul.ts";
import { openEmbeddedStore } from "#registry/store/open-embedded.ts";
import { PENDING_RESTORE } from "#registry/store/rollback.ts";
import { Sealer } from "#registry/store/seal.ts";
import type { Store } from "#registry/store/store.ts";
import { requireNoServer, resealConsul } from "./reseal-consul.ts";

interface RotationConfig {
  readonly stateDir: string;
  /** Undefined: the embedded store. */
  readonly consul: ConsulAccess | undefined;
}

type RotationDeps = Omit<ConsulStoreDeps, "consul" | "random">;

/** Rejects without a change if a server is running, or if the store cannot be opened. */
export async function rotateMeshSecret(
  { stateDir, consul }: RotationConfig,
  deps: RotationDeps,
): Promise<void> {
  const rotation = new SecretRotation(stateDir);
  const options = { stateDir, epoch: 0, replaceEpoch: false };
  let store: Store | undefined;
  try {
    if (consul === undefined) {
      store = await openEmbeddedStore(options);
      await requireNoRestore(store);
    } else {
      const open = (keys: MeshKeys) =>
        openConsulStore({ ...options, ...consul, sealKey: keys.store }, deps);
      if (!rotation.hasBegun) {
        const before = await open(rotation.previous);
        await requireNoRestore(before).finally(() => before.close());
      }
      await beginInConsul(rotation, consul);
      store = await open(rotation.begin());
    }
    await reencrypt(store, rotation, deps.clock.wallMs());
    rotation.commit();
  } catch (cause) {
    if (!rotation.hasBegun) throw cause;
    const hint = "the rotation is incomplete: stop all servers, and repeat the command here";
    throw Object.assign(new Error(messageOf(cause), { cause }), { hint });
  } finally {
    await store?.close();
  }
}

/** A new secret would invalidate the receipts, which are the hosts' evidence. */
async function requireNoRestore(store: Store): Promise<void> {
  if (await store.secret(PENDING_RESTORE))
    throw new Error(
      "a restore is pending: start the server, and run `meshctl server review` first",
    );
}

async function beginInConsul(rotation: SecretRotation, access: ConsulAccess): Promise<void> {
  const [consul, previous] = [openConsulClient(access), new Sealer(rotation.previous.store)];
  try {
    await requireNoServer(consul, previous);
    await resealConsul(consul, previous, new Sealer(rotation.begin().store));
  } finally {
    consul.close();
  }
}

async function reencrypt(store: Store, rotation: SecretRotation, atMs: number): Promise<void> {
  const previous = new SecretCipher(rotation.previous.secrets);
  const next = new SecretCipher(rotation.begin().secrets);
  await reencryptEdits(store, previous, next);
  await store.changeAccess(({ secrets }) =>
    ok({
      putSecrets: secrets.flatMap(({ name, sealed }) => {
        const text = previous.open(name, sealed);
        return text === undefined ? [] : { name, sealed: next.seal(name, text) };
      }),
      user: "server/root",
      actions: ["rotate the mesh secret"],
      atMs,
    }),
  );
}
