// API routes for the audit log: the newest records that match a filter, and an export that resumes
// at a cursor and reports gaps.
import { Hono } from "hono";
import {
  AUDIT_CURSOR,
  type AuditPage,
  matchesAuditFilter,
} from "../../../agent/api/operator/audit.ts";
import type { AuditResponse } from "../../../agent/api/operator/operator-api.ts";
import type { AuditSpan, Position, Store } from "../../store/store.ts";
import { refuse } from "../errors.ts";
import type { OperatorEnv } from "../require-operator.ts";

export const AUDIT_LIMIT_MAX = 1_000;
export const PAGE_VERSIONS_MAX = 100;

export function auditRoutes({ store }: { readonly store: Store }) {
  return new Hono<OperatorEnv>()
    .get("/v1/audit", async (c) => {
      const { limit: limitText = "100", user, text, sinceMs = "0" } = c.req.query();
      const limit = Number(limitText);
      if (!Number.isInteger(limit) || limit < 1 || limit > AUDIT_LIMIT_MAX)
        return refuse(c, 400, "invalid_limit", `limit must be from 1 to ${AUDIT_LIMIT_MAX}`);
      if (!/^\d{1,15}$/.test(sinceMs))
        return refuse(c, 400, "invalid_since", "sinceMs must be milliseconds since 1970");
      const newest = await store.audit(limit, { user, text, hasChanges: true });
      const records = newest.filter((one) => matchesAuditFilter(one, { sinceMs: Number(sinceMs) }));
      return c.json({ records } satisfies AuditResponse);
    })
    .get("/v1/audit/export", async (c) => {
      const now = await store.position();
      const [, epoch, version] = AUDIT_CURSOR.exec(c.req.query("after") ?? `${now.epoch}.0`) ?? [];
      if (version === undefined)
        return refuse(c, 400, "invalid_cursor", "after must be the cursor of an earlier export");
      const after = Number(version);
      if (Number(epoch) !== now.epoch || after > now.version)
        return refuse(
          c,
          409,
          "cursor_of_other_state",
          `the cursor ${epoch}.${after} does not fit this mesh, which is at ${now.epoch}.${now.version}: was its store restored?`,
          { hint: "export without the cursor, and drop the records whose id you already have" },
        );
      const span = await store.auditAfter(after, PAGE_VERSIONS_MAX, { hasChanges: true });
      return c.json(pageOf(span, after, now));
    });
}

/**
 * Builds an export page. Versions that the store lacks were dropped or damaged, and are listed as
 * missing.
 */
function pageOf(
  { records: found, ranges: kept, isLast, wholeFrom }: AuditSpan,
  after: number,
  now: Position,
): AuditPage {
  const versions = Map.groupBy(found, ({ version }) => version);
  const missing: [number, number][] = [];
  let last = after;
  for (const [from, to] of kept) {
    if (from > last + 1) missing.push([last + 1, from - 1]);
    last = to;
  }
  if (isLast && last < now.version) {
    missing.push([last + 1, now.version]);
    last = now.version;
  }
  // The time makes ids unique even when a restored store reuses version numbers.
  const records = [...versions.values()].flatMap((some) =>
    some.map((one, i) => ({ id: `${one.version}-${i}-${one.atMs}`, ...one })),
  );
  return { records, cursor: `${now.epoch}.${last}`, isLast, missing, wholeFrom };
}
