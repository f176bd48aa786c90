// When each resource was first stored: of two rules for one thing the older holds, so that a new one cannot take over what runs.
import { refOf } from "../../agent/api/resource.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";

/** Those that are stored keep their time, or keep having none. What a file says of it was never read. */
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
