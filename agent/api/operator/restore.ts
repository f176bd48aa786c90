// The API of `meshctl server backup`, `review` and `confirm`. It accepts only local access.
import type { ResourceDocument } from "#agent/api/schema/document.ts";

export const BACKUP_PATH = "/v1/server/backup";
export const RESTORE_PATH = "/v1/server/restore";
/** Limit on a backup, both compressed and uncompressed. */
export const BACKUP_BYTES_MAX = 1_073_741_824;
/** A response field for operators: the URLs of the mesh's servers, separated by spaces. */
export const SERVERS_FIELD = "ironmesh-servers";
/** A response field for operators. It is present while a restore is not confirmed. */
export const RESTORE_FIELD = "ironmesh-restore";
export const RESTORE_PENDING =
  "the config server was restored, and serves no host until that is confirmed: run `meshctl server review` on it";

export interface BackupSummary {
  readonly createdAtMs: number;
  readonly version: number;
  readonly caSha256: string;
  /** The lines of the server's options file. */
  readonly options: readonly string[];
}

/** A difference between the hosts and the restored store. */
export interface RestoreFinding {
  readonly subject: string;
  readonly found: string;
  /** The effect of a confirmation. */
  readonly effect: string;
  /** The resource as the hosts run it. */
  readonly document?: ResourceDocument;
}

export interface SuspendedCredential {
  /** `operator/NAME`, `token/ID`, `pipeline/NAME` or `oidc`. */
  readonly name: string;
  readonly detail: string;
}

export interface PendingRestore {
  /** A hash of the findings. */
  readonly id: string;
  readonly restoredVersion: number;
  /** The highest version that a host has proved. */
  readonly newestVersion: number;
  readonly findings: readonly RestoreFinding[];
}

export interface RestoreReview {
  /** Absent: the server serves its hosts. */
  readonly pending?: PendingRestore | undefined;
  readonly suspended: readonly SuspendedCredential[];
}

export interface ConfirmRequest {
  /** PendingRestore.id. Absent: the request only reinstates credentials. */
  readonly id?: string | undefined;
  /** Names of suspended credentials. */
  readonly reinstate: readonly string[];
}
