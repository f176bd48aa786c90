// The fail-closed form of a RequestAuthentication. An unknown part may reject more requests or add
// a token location. Only denying all requests is certain to be as strict.
import type { Mapping } from "#agent/api/schema/document.ts";
import { denyAll } from "./closed-authorization.ts";
import { DocumentReader, type FieldPath } from "./document-reader.ts";

/** Returns the spec of a deny-all AuthorizationPolicy, or undefined if everything is supported. */
export function closedTokens(
  spec: unknown,
  reader: DocumentReader,
  path: FieldPath,
): Mapping | undefined {
  const { selector, jwtRules, targetRefs } = reader.read(spec, path);
  if (selector !== undefined) reader.read(selector, path.in("selector"));
  readLists({ jwtRules, targetRefs }, ["jwtRules", "targetRefs"], reader, path);
  return reader.count === 0 ? undefined : denyAll(spec, new DocumentReader(), path);
}

/** Reads the mappings of these lists, and of the lists in them. */
function readLists(
  given: Mapping,
  names: readonly string[],
  reader: DocumentReader,
  path: FieldPath,
): void {
  for (const name of names) {
    if (given[name] === undefined) continue;
    const at = path.in(name);
    for (const [i, item] of reader.list(given[name], at).entries())
      readLists(reader.read(item, at.item(i)), INNER_LISTS, reader, at.item(i));
  }
}
const INNER_LISTS = ["fromHeaders", "outputClaimToHeaders"];
