// The list of a mesh's config servers, and the state of their upgrade.
import type { ServerStatus } from "#agent/api/messages/server-status.ts";

export interface ListedServer {
  readonly urls: readonly string[];
  /** Absent: the server did not respond. */
  readonly status?: ServerStatus | undefined;
}

/** GET /v1/servers */
export interface ServersResponse {
  /** The responding server comes first. A crashed one stays listed for up to 30 s. */
  readonly servers: readonly ListedServer[];
  /** A sentence for each server without a status. */
  readonly missing: readonly string[];
}

/** Whether the config servers can return to the previous release. */
export interface ServerRollback {
  /** The previous release. */
  readonly release: string;
  /** True: an operator has ended the upgrade, which cannot be undone. */
  readonly isFinalized: boolean;
  /** Why that release would refuse the store; only the first reasons. Empty: a rollback works. */
  readonly obstacles: readonly string[];
}

/** POST /v1/upgrades/finalize */
export interface FinalizeResponse {
  readonly release: string;
  /** False: the mesh needed this release before. */
  readonly isChanged: boolean;
  /** The hosts whose release could not be checked. */
  readonly disconnected: readonly string[];
}
