// The resources before and after a change, for diffs and `meshctl undo` (record 92). They are compressed, encrypted and stored in the
// change's transaction, beside its audit record.
import { deflateRawSync, inflateRawSync } from "node:zlib";
import { canonicalJson, refOf, titleOf } from "../../agent/api/resource.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import type { Problem } from "../../agent/base/result.ts";
import type { Edit } from "../model/edits.ts";
import { secretsOf } from "../model/redact.ts";
import type { AuditRecord, MeshState, Store } from "../store/store.ts";

/** Of one version, as JSON and as stored. A larger change is not kept, and cannot be undone. */
const JSON_CHARS_MAX = 2_000_000;
const SEALED_CHARS_MAX = 64_000;
/** A writer has just seen the values that its own change removed. Later the token may be in other hands. */
export const OWN_SECRETS_MS = 3_600_000;

/** As registry/ca/vault.ts. */
export interface Sealing {
  seal(name: string, text: string): string;
  open(name: string, sealed: string): string | undefined;
}

export interface RecordedChange {
  /** `VERSION-CHECK`. The check keeps a copied command from undoing the same version of another mesh, or of a restored store. */
  readonly id: string;
  readonly version: number;
  /** At least one. */
  readonly records: readonly AuditRecord[];
  /** Empty: the change wrote no resource, is too large or too old, or was made by an older server. */
  readonly edits: readonly Edit[];
}

type Pair = readonly [before: ResourceDocument | null, after: ResourceDocument | null];

type Moment = Pick<AuditRecord, "version" | "atMs">;

/** The time keeps a left-over text from opening for the same version of a store that began anew. */
const nameOf = ({ version, atMs }: Moment): string => `edits/${version}/${Math.floor(atMs)}`;

/** The part of a resource that its author wrote, as canonical JSON. Empty: there is no such resource. */
function writtenJson(document: ResourceDocument | undefined): string {
  if (document === undefined) return "";
  const metadata = { ...document.metadata, creationTimestamp: undefined };
  return canonicalJson({ ...document, metadata, status: undefined });
}

/** For Commit.sealedEdits. Undefined: the edits are too large, or there are none. A Rollout's next step is no edit. */
export function sealEdits(edits: readonly Edit[], at: Moment, vault: Sealing): string | undefined {
  const pairs = edits
    .filter(({ before, after }) => writtenJson(before) !== writtenJson(after))
    .map(({ before = null, after = null }): Pair => [before, after]);
  const json = JSON.stringify(pairs);
  if (pairs.length === 0 || json.length > JSON_CHARS_MAX) return undefined;
  const sealed = vault.seal(nameOf(at), deflateRawSync(json).toString("base64"));
  return sealed.length > SEALED_CHARS_MAX ? undefined : sealed;
}

/** Undefined: the audit has no record of that version. Rejects if the store is away. */
export async function readChange(
  version: number,
  {
    store,
    vault,
  }: { readonly store: Pick<Store, "auditAfter" | "sealedEdits">; readonly vault: Sealing },
): Promise<RecordedChange | undefined> {
  const { records } = await store.auditAfter(version - 1, 1, { hasChanges: true });
  const [first] = records;
  if (first?.version !== version) return undefined;
  const sealed = await store.sealedEdits(version);
  const packed = sealed && vault.open(nameOf(first), sealed);
  // The vault has authenticated the text, so it has the shape that sealEdits() wrote.
  const pairs: Pair[] = packed
    ? JSON.parse(inflateRawSync(Buffer.from(packed, "base64")).toString())
    : [];
  const edits = pairs.flatMap(([before, after]) => {
    const subject = after ?? before;
    return subject ? { before: before ?? undefined, after: after ?? undefined, subject } : [];
  });
  const check = Math.floor(first.atMs).toString(36).slice(-6);
  return { id: `${version}-${check}`, version, records, edits };
}

/** Compares a change with the stored resources. `pending`: the edits that are still in effect. `conflicts`: resources that are neither
 *  as the change found them nor as it left them. An undo would discard those later changes. */
export function undoStatus(
  edits: readonly Edit[],
  { resources }: Pick<MeshState, "resources">,
): { readonly pending: readonly Edit[]; readonly conflicts: readonly Problem[] } {
  const stored = new Map(resources.map((one) => [refOf(one.document), one]));
  const [pending, conflicts]: [Edit[], Problem[]] = [[], []];
  for (const edit of edits) {
    const now = stored.get(refOf(edit.subject));
    const json = writtenJson(now?.document);
    if (json === writtenJson(edit.after)) pending.push(edit);
    else if (json !== writtenJson(edit.before)) {
      const reason = now
        ? `was changed again, last in version ${now.revision}`
        : "was deleted later";
      conflicts.push({ document: titleOf(edit.subject), path: "", reason, severity: "error" });
    }
  }
  return { pending, conflicts };
}

/** True if an undo would show this writer a secret of the past: every role can read a restored resource, and none can read its history.
 *  It ignores the stored resources, so that the answer confirms no guess. */
export function revealsSecrets(
  { edits, records }: RecordedChange,
  who: string,
  nowMs: number,
): boolean {
  if (records.every((one) => one.who === who && nowMs - one.atMs < OWN_SECRETS_MS)) return false;
  return edits.some(({ before, after }) => {
    const remaining = new Set(secretsOf([after?.metadata, after?.spec]));
    return secretsOf([before?.metadata, before?.spec]).some((secret) => !remaining.has(secret));
  });
}
