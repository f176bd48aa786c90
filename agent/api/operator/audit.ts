// Types of the config server's audit log API. There is one record per changed object, grouped by
// config version.

export interface FieldChange {
  /** `spec.http[0].timeout` */
  readonly path: string;
  /** JSON, truncated if long, or `(hidden)`. Absent: the field was not set. */
  readonly before?: string;
  readonly after?: string;
}

export interface AuditRecord {
  readonly version: number;
  readonly atMs: number;
  readonly user: string;
  /** E.g. `apply VirtualService default/reviews`. */
  readonly action: string;
  /**
   * The changed fields of a resource. Absent: the record is not about a resource.
   */
  readonly changes?: readonly FieldChange[];
}

/** GET /v1/audit?limit=&user=&text=&sinceMs= */
export interface AuditFilter {
  readonly user?: string | undefined;
  /** A substring of `action`. */
  readonly text?: string | undefined;
  readonly sinceMs?: number | undefined;
}

export const matchesAuditFilter = (
  record: AuditRecord,
  { user, text, sinceMs }: AuditFilter,
): boolean =>
  record.user === (user ?? record.user) &&
  record.action.includes(text ?? "") &&
  record.atMs >= (sinceMs ?? 0);

/**
 * The id in POST /v1/changes/:id/undo, which has the same query and response as an apply. It is
 * `VERSION`, or `VERSION-CHECK` from the dashboard.
 */
export const CHANGE_ID = /^([1-9]\d{0,14})(-[a-z0-9]{1,6})?$/;

/** `EPOCH.VERSION` */
export const AUDIT_CURSOR = /^(\d{1,15})\.(\d{1,15})$/;

/** GET /v1/audit/export?after=CURSOR: whole versions, oldest first. 409 `cursor_of_other_state` after the store was restored. */
export interface AuditPage {
  /** `id` is unique, and the same in every export. */
  readonly records: readonly (AuditRecord & { readonly id: string })[];
  /** Pass this to the next request or the next export. */
  readonly cursor: string;
  readonly isLast: boolean;
  /** Inclusive version ranges whose records the store no longer has. */
  readonly missing: readonly (readonly [from: number, to: number])[];
  /**
   * Gaps before this version are due to retention: for older versions the store keeps only
   * the latest records of each retention class. Absent: unknown, or no such gaps.
   */
  readonly wholeFrom?: number | undefined;
}
