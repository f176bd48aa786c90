// Membership of an ApplySet: the resources that one `meshctl apply --applyset NAME` manages.
// kubectl uses a label. This is an annotation, because a Workload's labels select policies and subsets.
import type { ResourceDocument } from "#agent/api/schema/document.ts";

/** Only the server sets this annotation, or an admin during a restore's review. */
export const APPLY_SET = "ironmesh.dev/applyset";
export const APPLY_SET_NAME = /^[a-z0-9](?:[-a-z0-9.]{0,61}[a-z0-9])?$/;

export const applySetOf = (document: ResourceDocument | undefined): string | undefined =>
  document?.metadata.annotations?.[APPLY_SET];

/** Returns the document as a member of the set, or of no set if `name` is undefined. */
export function withApplySet(document: ResourceDocument, name?: string): ResourceDocument {
  if (applySetOf(document) === name) return document;
  const { annotations: { [APPLY_SET]: _, ...others } = {}, ...metadata } = document.metadata;
  const annotations = name === undefined ? others : { ...others, [APPLY_SET]: name };
  return {
    ...document,
    metadata: Object.keys(annotations).length === 0 ? metadata : { ...metadata, annotations },
  };
}
