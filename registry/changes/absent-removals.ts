// Distinguishes automatic removal of an absent host from removal by an operator, for hosts that are
// connected when the removal arrives. That happens if a host returns during the commit, or its
// server was cut off from Consul. A host removed by an operator stays out; an absent one must
// rejoin.
import type { Log } from "#agent/base/log.ts";
import type { Publication } from "#registry/model/units.ts";
import type { Hub } from "#registry/push/hub.ts";
import { AUDIT_PREFIX } from "#registry/store/audit-classes.ts";
import type { Store } from "#registry/store/store.ts";

/** Bounds the audit read of a server that is far behind. */
const VERSIONS_MAX = 1_000;
/** Part of the stored format, like AUDIT_PREFIX. */
const ABSENCE = "away for ";
const REMOVAL = new RegExp(`^${AUDIT_PREFIX.removeHost}([^\\s:]+)(: ${ABSENCE})?`);

/** The reason in the audit line of a removal for absence. */
export const absenceReason = (absentMs: number): string =>
  `${ABSENCE}${Math.round(absentMs / 1_000)} s`;

/** Names of connected hosts that `next` removes for absence, according to the audit. Never rejects. */
export async function removedForAbsence(
  next: Publication,
  { hub, store, log }: { readonly hub: Hub; readonly store: Store; readonly log: Log },
): Promise<ReadonlySet<string>> {
  const open = new Set(
    hub
      .removedBy(next)
      .filter(({ name, removeAfterMs }) => removeAfterMs !== undefined && hub.hasSession(name))
      .map(({ name }) => name),
  );
  const absent = new Set<string>();
  if (open.size === 0) return absent;
  try {
    const records = await store.auditAfter(hub.latest?.position.version ?? 0, VERSIONS_MAX);
    for (const { action } of records) {
      const [, name = "", absence] = REMOVAL.exec(action) ?? [];
      // Only the first removal of a name counts. A later one concerns a successor with the same
      // name.
      if (open.delete(name) && absence !== undefined) absent.add(name);
    }
  } catch (cause) {
    log.warn(
      "cannot read why connected hosts were removed; treating them as removed by an operator",
      {
        cause: String(cause),
      },
    );
  }
  return absent;
}
