// The audit record, which servers and agents write, and the types of the server's audit API.

export interface FieldChange {
  /** `spec.http[0].timeout` */
  readonly path: string;
  /** JSON, truncated if long, or `(hidden)`. Absent: the field was not set. */
  readonly before?: string;
  readonly after?: string;
}

/**
 * The server's logs. Each is a Merkle tree with its own retention, so a record evicts only records
 * of its own log. The names are part of the stores' keys and of the checkpoints.
 *
 *   operators     admins' changes, and restores
 *   writers       namespace writers' changes
 *   access        logins, taps, port-forwards and reads of requests, which need no right to write
 *   hosts         joins with a single-host token, and returns with an expired certificate
 *   scaling       joins with a group token and removals for absence, which autoscaling repeats
 *   status        readiness, addresses, discovery, Rollout steps and ACME orders
 *   certificates  issued certificates, which create no version
 */
export const AUDIT_LOGS = [
  "operators",
  "writers",
  "access",
  "hosts",
  "scaling",
  "status",
  "certificates",
] as const;
export type AuditLogName = (typeof AUDIT_LOGS)[number];
export const isAuditLog = (name: unknown): name is AuditLogName =>
  AUDIT_LOGS.some((one) => one === name);

/** Each log retains at least this many records. It is no setting, because the verifier must not trust the server's settings. */
export const AUDIT_RECORDS_RETAINED = 10_000;

export interface AuditRecord {
  /** Unique. A record that is delivered twice has the same id. It is the first field. */
  readonly id: string;
  /** `server` or `host/NAME`. */
  readonly source: string;
  /** RFC 3339, in UTC, with milliseconds. */
  readonly time: string;
  readonly event:
    | "change"
    | "access"
    | "join"
    | "certificate"
    | "epoch"
    | "call"
    | "port-forward"
    | "checkpoint"
    | "loss";
  /** An operator, `host/NAME`, or a client's SPIFFE ID or address. */
  readonly user: string;
  /** E.g. `apply VirtualService default/reviews`. */
  readonly action: string;
  readonly log?: AuditLogName;
  /** The record's position in its log, from 0. Absent: the record is no leaf of a tree. */
  readonly index?: number;
  /** The changed fields of a resource. Absent: the record is not about a resource. */
  readonly changes?: readonly FieldChange[];
  /** Depends on `event`: see docs/tasks/audit.md. */
  readonly details?: Readonly<Record<string, unknown>>;
}

/** A record in one of the server's logs. */
export interface LoggedRecord extends AuditRecord {
  readonly log: AuditLogName;
  readonly index: number;
  readonly epoch: number;
  /** The version that the change created. For a certificate or a restore, the current version. */
  readonly version: number;
}

/** Escapes all but printable ASCII in JSON, so that no sink or terminal alters the hashed bytes. */
export const asciiJson = (json: string): string =>
  json.replace(/[^ -~]/g, (one) => `\\u${one.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** The bytes that sinks receive and that the tree hashes. */
export const auditJson = (record: Omit<AuditRecord, "id" | "source">): string =>
  asciiJson(JSON.stringify(record));

/** Checks only the fields that every record has. Undefined: the line is no record. */
export function parseAuditJson(line: string): AuditRecord | undefined {
  try {
    const record: AuditRecord = JSON.parse(line);
    const { id, source, time, event, user, action } = record;
    const isRecord = [id, source, time, event, user, action].every(
      (one) => typeof one === "string",
    );
    return isRecord ? record : undefined;
  } catch {
    return undefined;
  }
}

/** `details.count` is the number of lost records. Absent: it is unknown. */
export const lossRecord = (
  { id, source, time }: Pick<AuditRecord, "id" | "source" | "time">,
  action: string,
  details: NonNullable<AuditRecord["details"]>,
): AuditRecord => ({ id, source, time, event: "loss", user: source, action, details });

/** GET /v1/audit?limit=&log=&user=&text=&sinceMs= */
export interface AuditFilter {
  /** Default: all but `certificates`. */
  readonly log?: AuditLogName | undefined;
  readonly user?: string | undefined;
  /** A substring of `action`. */
  readonly text?: string | undefined;
  readonly sinceMs?: number | undefined;
}

/**
 * The id in POST /v1/changes/:id/undo, which has the same query and response as an apply. It is
 * `VERSION`, or `VERSION-CHECK` from the dashboard.
 */
export const CHANGE_ID = /^([1-9]\d{0,14})(-[a-z0-9]{1,6})?$/;

/** A Merkle tree without its leaves. */
export interface TreeState {
  readonly size: number;
  /** The roots of its largest complete subtrees, from left to right, in base64. */
  readonly subtrees: readonly string[];
}

/** GET /v1/audit/records?log=&from=INDEX: consecutive records, from the first one that the server has. */
export interface AuditPage {
  /** The tree of all earlier records. Its size is the index of the first line. */
  readonly before: TreeState;
  /** As auditJson() wrote them. */
  readonly lines: readonly string[];
  /** The size of the whole log. */
  readonly size: number;
}
