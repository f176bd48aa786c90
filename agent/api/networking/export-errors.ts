// Istio's rules for `exportTo` that depend on the resource's namespace, which a schema cannot see.
import type { ResourceDocument } from "#agent/api/schema/document.ts";

interface ExportFields {
  readonly exportTo?: readonly string[];
  readonly workloadSelector?: object;
}

/** The document's spec must be valid. */
export function* exportErrors(document: ResourceDocument | undefined): Iterable<string> {
  const { exportTo, workloadSelector } = (document?.spec ?? {}) as ExportFields;
  if (document === undefined || exportTo === undefined) return;
  const { namespace } = document.metadata;
  const own = exportTo.filter((name) => name === "." || name === namespace);
  if (new Set(own).size > 1) yield `has both \`.\` and ${namespace}: remove one`;
  if (document.kind === "DestinationRule" && workloadSelector && own.length < exportTo.length)
    yield "must be `.` or left out: a workloadSelector applies only in its own namespace";
}
