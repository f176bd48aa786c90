// Remembers the resources that changed in the last minute, to relate an outage to its cause.

import { isDeepStrictEqual } from "node:util";
import { readWorkload, refOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { NodeView } from "#agent/api/session/edges.ts";
import { MINUTE_MS } from "./edge-record.ts";

const CHANGES_MAX = 1_000;
/** These kinds cannot stop traffic. */
const PASSIVE_KINDS = ["Telemetry", "PolicyTest"];

type End = Pick<NodeView, "name" | "namespace">;

export class RecentChanges {
  #documents: ReadonlyMap<string, ResourceDocument> | undefined;
  #changes: { atMs: number; document: ResourceDocument; verb: string }[] = [];

  /** `resources` are those of a new version. */
  record(resources: readonly ResourceDocument[], atMs: number): void {
    const after = new Map(resources.map((document) => [refOf(document), document]));
    const before = this.#documents ?? after;
    this.#documents = after;
    const changes = this.#changes.filter((change) => change.atMs > atMs - MINUTE_MS);
    for (const [ref, document] of after)
      if (!before.has(ref)) changes.push({ atMs, document, verb: "created" });
    for (const [ref, document] of before)
      if (!isDeepStrictEqual(document, after.get(ref)))
        changes.push({ atMs, document, verb: after.has(ref) ? "changed" : "deleted" });
    this.#changes = changes.slice(-CHANGES_MAX);
  }

  /** Describes the last change in that period that may affect one of an edge's ends. */
  find(ends: readonly End[], fromMs: number, toMs: number): string | undefined {
    const change = this.#changes.findLast(
      ({ atMs, document }) =>
        atMs >= fromMs && atMs <= toMs && ends.some((end) => mayAffect(document, end)),
    );
    if (change === undefined) return undefined;
    const { kind, metadata } = change.document;
    return `${kind} ${metadata.namespace}/${metadata.name} was ${change.verb}`;
  }
}

function mayAffect(document: ResourceDocument, end: End): boolean {
  const { kind, metadata } = document;
  if (PASSIVE_KINDS.includes(kind)) return false;
  if (kind !== "Workload") return [end.namespace, ROOT_NAMESPACE].includes(metadata.namespace);
  return (
    metadata.namespace === end.namespace &&
    [metadata, ...(readWorkload(document).services ?? [])].some(({ name }) => name === end.name)
  );
}
