// The closed form of a RequestAuthentication. A part that is unknown may refuse requests that all known parts let pass, or say where else a
// token is to be looked for, so that nothing short of refusing everybody is certain to refuse as much.
import type { Mapping } from "../../api/schema/document.ts";
import { denyAll } from "./closed-authorization.ts";
import { DocumentReader, type FieldPath } from "./document-reader.ts";

/** Undefined: all of it is known. Else the spec of an AuthorizationPolicy. */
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
