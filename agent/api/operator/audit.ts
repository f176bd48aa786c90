// The audit as the config server reports it: one record for each changed thing, grouped by the mesh's version.

export interface FieldChange {
  /** `spec.http[0].timeout` */
  readonly path: string;
  /** JSON, cut if long, or `(hidden)`. Absent: the field was not set. */
  readonly before?: string;
  readonly after?: string;
}

export interface AuditRecord {
  readonly version: number;
  readonly atMs: number;
  readonly who: string;
  /** E.g. `apply VirtualService default/reviews`. */
  readonly what: string;
  /** Of a resource. Absent: the record is about something else, or an older server wrote it. */
  readonly changes?: readonly FieldChange[];
}

/** GET /v1/audit?limit=&who=&text=&sinceMs= */
export interface AuditFilter {
  readonly who?: string | undefined;
  /** Part of `what`. */
  readonly text?: string | undefined;
  readonly sinceMs?: number | undefined;
}

export const matchesAuditFilter = (
  record: AuditRecord,
  { who, text, sinceMs }: AuditFilter,
): boolean =>
  record.who === (who ?? record.who) &&
  record.what.includes(text ?? "") &&
  record.atMs >= (sinceMs ?? 0);

/** POST /v1/changes/:id/undo, with the query and the answer of an apply. The id is `VERSION`, or `VERSION-CHECK` from the dashboard. */
export const CHANGE_ID = /^([1-9]\d{0,14})(-[a-z0-9]{1,6})?$/;

/** `EPOCH.VERSION` */
export const AUDIT_CURSOR = /^(\d{1,15})\.(\d{1,15})$/;

/** GET /v1/audit/export?after=CURSOR: whole versions, oldest first. 409 `cursor_of_other_state` after the store was restored. */
export interface AuditPage {
  /** `id` is unique, and the same in every export. */
  readonly records: readonly (AuditRecord & { readonly id: string })[];
  /** For the next request, or the next export. */
  readonly cursor: string;
  readonly isLast: boolean;
  /** Versions, both ends included, whose records the store no longer has. */
  readonly missing: readonly (readonly [from: number, to: number])[];
  /** Gaps before this version come from the store's bounds: it keeps only operators' records there. Absent: unknown, or no such gaps. */
  readonly wholeFrom?: number | undefined;
}
