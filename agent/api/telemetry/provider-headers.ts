// Redacts the headers that agents send to providers, because they often hold an API key. Only
// admins may read their values.
import { isMapping, type ResourceDocument } from "#agent/api/schema/document.ts";

/**
 * Placeholder for a redacted value. The schemas reject it, so that applying a redacted copy cannot
 * overwrite a key.
 */
export const HIDDEN_VALUE = "(hidden)";
export const HIDDEN_REASON = "is the placeholder that non-admin roles see: write the real value";

/** Returns the document with the values of its providers' headers hidden. */
export function withoutProviderHeaders<D extends Pick<ResourceDocument, "kind" | "spec">>(
  document: D,
): D {
  if (document.kind !== "MeshConfig") return document;
  const text = JSON.stringify(document.spec ?? {}, (name, value: unknown) => {
    if ((name === "headers" || name === "initialMetadata") && Array.isArray(value))
      return value.map((header) => ({ ...header, value: HIDDEN_VALUE }));
    if (name !== "includeAdditionalHeadersInCheck") return value;
    return Object.fromEntries(Object.keys(value ?? {}).map((header) => [header, HIDDEN_VALUE]));
  });
  return { ...document, spec: JSON.parse(text) };
}

/** A provider that namespace writers must not influence. */
export interface GuardedProvider {
  /** As written in the MeshConfig. */
  readonly service: string;
  /** Agents send it secret headers. False: it is only guarded because it admits requests. */
  readonly hasHeaders: boolean;
}

/** The providers of a MeshConfig that receive such headers, or that admit requests. */
export function guardedProviders({ spec }: ResourceDocument): readonly GuardedProvider[] {
  const { extensionProviders = [] } = spec as { readonly extensionProviders?: readonly object[] };
  return extensionProviders.flatMap(Object.entries).flatMap(([type, form]: [string, unknown]) => {
    if (!isMapping(form) || typeof form["service"] !== "string") return [];
    const hidden = withoutProviderHeaders({ kind: "MeshConfig", spec: form });
    const hasHeaders = JSON.stringify(hidden.spec).includes(HIDDEN_VALUE);
    const isGuarded = hasHeaders || type.startsWith("envoyExtAuthz") || type === "envoyRateLimit";
    return isGuarded ? { service: form["service"], hasHeaders } : [];
  });
}
