// The list of a mesh's config servers, for `meshctl server list` and canary upgrades.

export const SERVERS_PATH = "/v1/servers";

/** A server's report about itself. */
export interface ServerStatus {
  /** The release, such as `0.1.0`. */
  readonly serverVersion: string;
  /** The last configuration version that it has published to its agents. */
  readonly configVersion: number;
  readonly connectedHosts: number;
  readonly uptimeMs: number;
  /** The reason why it rejects all changes. Absent: it is ready. */
  readonly storeFailure?: string | undefined;
}

export interface ListedServer {
  readonly urls: readonly string[];
  /** Absent: the server did not respond. */
  readonly status?: ServerStatus | undefined;
}

/** GET /v1/servers */
export interface ServersResponse {
  /** Identifies the responding process, so that a server with several URLs counts once. */
  readonly server: string;
  /** The responding server comes first. A crashed one stays listed for up to 30 s. */
  readonly servers: readonly ListedServer[];
  /** A sentence for each server without a status. */
  readonly missing: readonly string[];
}
