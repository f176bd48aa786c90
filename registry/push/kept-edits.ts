// The resources before and after a change, for diffs and `meshctl undo` (record 92). They are compressed, encrypted and stored with the
// change's audit record, so they have its lifetime and its transaction.
import { deflateRawSync, inflateRawSync } from "node:zlib";
import { canonicalJson, refOf, titleOf } from "../../agent/api/resource.ts";
import type { ResourceDocument } from "../../agent/api/session.ts";
import type { Problem } from "../../agent/base/result.ts";
import { auditLine, readAuditLine } from "../store/audit-line.ts";
import type { MeshState, Store, StoredRecord } from "../store/store.ts";
import type { Edit } from "./edits.ts";

/** Of one version, as JSON and as stored. A larger change is not kept, and cannot be undone. */
const JSON_CHARS_MAX = 2_000_000;
const SEALED_CHARS_MAX = 64_000;

/** As registry/ca/vault.ts. */
export interface Sealing {
  seal(name: string, text: string): string;
  open(name: string, sealed: string): string | undefined;
}

export interface KeptChange {
  /** `VERSION-CHECK`. The check keeps a copied command from undoing the same version of another mesh, or of a restored store. */
  readonly id: string;
  readonly version: number;
  /** At least one. */
  readonly records: readonly StoredRecord[];
  /** Empty: the change wrote no resource, was too large, or was made by an older server. */
  readonly edits: readonly Edit[];
}

type Pair = readonly [before: ResourceDocument | null, after: ResourceDocument | null];

const nameOf = (version: number): string => `edits/${version}`;

/** The part of a resource that its author wrote, as canonical JSON. Empty: there is no such resource. */
function writtenJson(document: ResourceDocument | undefined): string {
  if (document === undefined) return "";
  const metadata = { ...document.metadata, creationTimestamp: undefined };
  return canonicalJson({ ...document, metadata, status: undefined });
}

/** Adds the edits to the first of a version's audit lines. A Rollout's next step is no edit. */
export function withKeptEdits(
  lines: readonly string[],
  edits: readonly Edit[],
  version: number,
  vault: Sealing,
): readonly string[] {
  const pairs = edits
    .filter(({ before, after }) => writtenJson(before) !== writtenJson(after))
    .map(({ before = null, after = null }): Pair => [before, after]);
  const [first] = lines;
  const json = JSON.stringify(pairs);
  if (first === undefined || pairs.length === 0 || json.length > JSON_CHARS_MAX) return lines;
  const sealedEdits = vault.seal(nameOf(version), deflateRawSync(json).toString("base64"));
  if (sealedEdits.length > SEALED_CHARS_MAX) return lines;
  const { what, changes } = readAuditLine(first);
  return lines.with(0, auditLine(what, changes, sealedEdits));
}

/** Undefined: the audit has no record of that version. Rejects if the store is away. */
export async function readChange(
  version: number,
  { store, vault }: { readonly store: Pick<Store, "auditAfter">; readonly vault: Sealing },
): Promise<KeptChange | undefined> {
  const { records } = await store.auditAfter(version - 1, 1);
  const [first] = records;
  if (first?.version !== version) return undefined;
  const packed = first.sealedEdits && vault.open(nameOf(version), first.sealedEdits);
  // The vault has authenticated the text, so it has the shape that withKeptEdits() wrote.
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
export function standingOf(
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
