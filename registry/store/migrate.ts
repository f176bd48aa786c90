// Migrates a mesh atomically from the embedded store to Consul: hosts, resources, operators,
// tokens, virtual IPs and the audit log. Epoch and version are preserved, so agents continue from
// the version that they have.

import { existsSync } from "node:fs";
import type { ConsulStoreDeps, InitialState } from "./consul.ts";
import { copyModules } from "./modules/module-store.ts";
import { type ConsulStoreOptions, openConsulStore } from "./open-consul.ts";
import { embeddedFile, openSqlite } from "./open-embedded.ts";
import { copyQuotas } from "./quota/quota-store.ts";
import type { Store } from "./store.ts";

export interface MigrationSummary {
  readonly version: number;
  readonly resources: number;
  readonly hosts: number;
}

/**
 * Throws if there is no embedded store. Call it before opening anything, because opening would
 * create one.
 */
export function requireEmbeddedStore(stateDir: string): void {
  const path = embeddedFile(stateDir);
  if (!existsSync(path))
    throw errorWithHint(`there is no mesh to move: ${path} does not exist`, "name its --state-dir");
}

/** Throws if a server is still using the embedded store, or if Consul already has a mesh. */
export async function migrateToConsul(
  options: Omit<ConsulStoreOptions, "first" | "replaceEpoch">,
  deps: Omit<ConsulStoreDeps, "consul" | "random">,
): Promise<MigrationSummary> {
  const { stateDir, epoch, url } = options;
  const embedded = openSqlite(embeddedFile(stateDir), epoch, false); // locked until the end, so that no server changes it meanwhile
  try {
    const { hasMoved, state } = await copyToConsul(embedded, options, deps);
    const { resources, hosts, version } = state;
    if (hasMoved) return { version, resources: resources.length, hosts: hosts.length };
    throw errorWithHint(
      `Consul at ${url} already holds this mesh, at version ${version}: nothing was moved`,
      "start the server with --registry consul; or, to replace what is there, first `consul kv delete -recurse ironmesh/`",
    );
  } finally {
    await embedded.close();
  }
}

/** If Consul already has this mesh, it copies only the modules. `state` is Consul's state. */
export async function copyToConsul(
  embedded: Store,
  options: Omit<ConsulStoreOptions, "first" | "replaceEpoch">,
  deps: Omit<ConsulStoreDeps, "consul" | "random">,
) {
  const first = { position: await embedded.position(), rows: embedded.rows(), audit: embedded };
  let hasMoved = false;
  const initialState = (): InitialState => {
    hasMoved = true;
    return first;
  };
  const consul = await openConsulStore(
    { ...options, replaceEpoch: false, first: initialState },
    deps,
  );
  const state = await consul.state();
  if (hasMoved) await copyQuotas(embedded.quotas, consul.quotas);
  // A second run completes an interrupted copy.
  await copyModules(embedded.modules, consul.modules).finally(() => consul.close());
  return { hasMoved, state };
}

const errorWithHint = (message: string, hint: string): Error =>
  Object.assign(new Error(message), { hint });
