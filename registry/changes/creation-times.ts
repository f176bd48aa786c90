// Sets each resource's creationTimestamp. It orders conflicting rules (docs/design/policies.md).
import { refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";

/**
 * Stored resources retain their timestamp, or their lack of one. A timestamp in an applied file is
 * ignored.
 */
export const withCreationTimes = (
  documents: readonly ResourceDocument[],
  stored: ReadonlyMap<string, ResourceDocument>,
  nowMs: number,
): ResourceDocument[] =>
  documents.map((document) => {
    const before = stored.get(refOf(document));
    const { creationTimestamp } = before?.metadata ?? {
      creationTimestamp: new Date(nowMs).toISOString(),
    };
    if (creationTimestamp === undefined) return document;
    return { ...document, metadata: { ...document.metadata, creationTimestamp } };
  });
