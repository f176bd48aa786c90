// The list of a mesh's config servers, for `meshctl server list`.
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
