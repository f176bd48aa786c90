// Remembers the documents that passed their schemas without a warning. One apply validates its documents
// three times, and a pipeline sends mostly the same ones again.
import { type CheckedResource, checkResource } from "#agent/api/parse-resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { sha256Hex } from "#agent/io/sha256.ts";

/** Of the digests and texts together. At this limit, all are forgotten. */
const CHARS_MAX = 16_000_000;

/** By the digest of a document's JSON: the JSON of its resource, or "" if the two are the same. */
const valid = new Map<string, string>();
let chars = 0;

/** Equal to checkResource(), for a value from JSON.parse(). */
export function checkRemembered(value: unknown, location: string): CheckedResource {
  const text = textOf(value);
  if (text === undefined) return checkResource(value, location);
  const digest = sha256Hex(text);
  const known = valid.get(digest);
  if (known !== undefined)
    return { resource: JSON.parse(known || text) as ResourceDocument, problems: [] };
  const checked = checkResource(value, location);
  // The duration of a check must not confirm a guess of a provider's secret headers.
  if (checked.resource?.kind === "MeshConfig") return checked;
  if (checked.resource === undefined || checked.problems.length > 0) return checked;
  const resource = JSON.stringify(checked.resource);
  const stored = resource === text ? "" : resource;
  chars += digest.length + stored.length;
  if (chars <= CHARS_MAX) valid.set(digest, stored);
  else {
    valid.clear();
    chars = 0;
  }
  return checked;
}

/** Undefined: the value is nested too deeply for the stack, which checkResource() reports. */
function textOf(value: unknown): string | undefined {
  try {
    return JSON.stringify(value);
  } catch {
    return undefined;
  }
}
