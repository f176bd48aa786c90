// Headers that agents send to a provider often hold an API key. Only admins read their values.
import type { ResourceDocument } from "../schema/document.ts";

/** In place of a value. The schemas refuse it, so that applying a reader's copy cannot destroy a key. */
export const HIDDEN_VALUE = "(hidden)";
export const HIDDEN_REASON =
  "is the placeholder that other roles than admin see: write the true value";

/** Returns the document with the values of its providers' headers hidden. */
export function withoutProviderHeaders(document: ResourceDocument): ResourceDocument {
  if (document.kind !== "MeshConfig") return document;
  const text = JSON.stringify(document.spec ?? {}, (name, value: unknown) => {
    if ((name === "headers" || name === "initialMetadata") && Array.isArray(value))
      return value.map((header) => ({ ...header, value: HIDDEN_VALUE }));
    if (name !== "includeAdditionalHeadersInCheck") return value;
    return Object.fromEntries(Object.keys(value ?? {}).map((header) => [header, HIDDEN_VALUE]));
  });
  return { ...document, spec: JSON.parse(text) };
}
