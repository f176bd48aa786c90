// Opens what a config server stores: its state directory, its CA, its keys and the store.
import { chmodSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import { CA_HASH_FILE } from "#agent/api/operator/operator-api.ts";
import { createParent, removeDrafts } from "#agent/io/atomic-file.ts";
import { StateFiles } from "#agent/io/state-files.ts";
import { withDirectoryLock } from "#agent/os/files/directory-lock.ts";
import { suspendAccess } from "#registry/backup/suspension.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { Issuer } from "#registry/ca/issuer.ts";
import { VaultRenewal } from "#registry/credentials/vault/vault-renewal.ts";
import { ensureTokenFile } from "#registry/http/first-operator.ts";
import { type MeshKeys, openMeshKeys } from "#registry/keys/mesh-secret.ts";
import { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { ServerMeter } from "#registry/metrics/server-meter.ts";
import { SharedRoots } from "#registry/rotation/shared-roots.ts";
import { openEmbeddedStore } from "#registry/store/open-embedded.ts";
import type { Store } from "#registry/store/store.ts";
import type { RegistryConfig, RegistryDeps } from "./config.ts";

export type ServerState = Awaited<ReturnType<typeof openState>>;

/** Rejects if the CA or the store cannot be opened. `stack` closes the parts that were opened. */
export async function openState(
  config: RegistryConfig,
  deps: RegistryDeps,
  stack: AsyncDisposableStack,
) {
  const { clock } = deps;
  createParent(config.stateDir);
  mkdirSync(config.stateDir, { recursive: true, mode: 0o700 });
  chmodSync(config.stateDir, 0o700);
  const files = new StateFiles(config.stateDir, deps);
  stack.defer(() => files.pause());
  const caFiles = new CaFiles(config.stateDir, files);
  const meter = new ServerMeter();
  const vault = config.vault && new VaultRenewal(config.vault, { ...deps, files: caFiles });
  const [issuer, meshKeys] = await withCaLock(config.stateDir, async () => {
    await vault?.ensureCa();
    const opened = await Issuer.open(config.trustDomain, {
      files: caFiles,
      vault,
      onRequest: (refusal) => meter.certificateRequested(refusal),
      nowMs: () => clock.wallMs(),
      leafLifetimeMs: config.certificateLifetimeMs,
    });
    return [opened, openMeshKeys(config.stateDir)] as const;
  });
  const store = await openStore(config, deps, meshKeys);
  stack.defer(() => store.close());
  const cipher = new SecretCipher(meshKeys.secrets);
  const roots = new SharedRoots({ store, issuer, cipher, clock });
  await roots.open({
    isShared: config.consul !== undefined,
    isNewEpoch: config.isNewEpoch ?? false,
  });
  // A crash during a write can leave a copy of a key or token.
  for (const directory of [".", "ca"]) await removeDrafts(join(config.stateDir, directory));
  const operatorTokenFile = await ensureTokenFile(config.stateDir, { ...deps, store });
  // Lets users with access to the state directory read the CA hash, to log in or to verify it.
  const writeCaHash = () => files.store(CA_HASH_FILE, `${issuer.caSha256}\n`);
  await writeCaHash();
  issuer.onTrustChange(() => void writeCaHash());
  return {
    ...deps,
    files,
    meter,
    vault,
    issuer,
    meshKeys,
    store,
    cipher,
    roots,
    operatorTokenFile,
  };
}

/** Excludes `meshctl ca` from a starting server, which may create the CA. Rejects if the lock stays taken. */
export const withCaLock = <T>(directory: string, change: () => T | Promise<T>): Promise<T> =>
  withDirectoryLock({ directory, subject: "the CA" }, change, (reason) => {
    throw new Error(reason);
  });

/** Opens the embedded store or the Consul store. The Consul code is loaded only if it is needed. */
async function openStore(
  config: RegistryConfig,
  deps: RegistryDeps,
  keys: MeshKeys,
): Promise<Store> {
  // Unix time in seconds, so that a state that was lost and recreated still has a later epoch.
  const epoch = Math.floor(deps.clock.wallMs() / 1000);
  const replaceEpoch = config.isNewEpoch ?? false;
  const { stateDir, consul } = config;
  const onNewEpoch = suspendAccess(new SecretCipher(keys.secrets));
  const options = { stateDir, epoch, replaceEpoch, onNewEpoch };
  if (consul === undefined) return openEmbeddedStore(options);
  const { openConsulStore } = await import("#registry/store/open-consul.ts");
  return openConsulStore({ ...consul, ...options, sealKey: keys.store }, deps);
}
