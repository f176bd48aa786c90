// Applies the query parameter mutations of filters. Other parameters keep their
// spelling and order.
import { percentEncoded } from "#agent/base/bytes.ts";
import { decoded } from "#agent/policy/jwt/token-locations.ts";
import type { QueryEdits } from "#agent/protocol/ext-authz/check.ts";

/**
 * `received` is the path and query. Names are compared after decoding, so that a client cannot hide
 * one with a different encoding. Applies Envoy's order: set, then remove.
 */
export function editQuery(received: string, { set, remove }: QueryEdits): string {
  const target = received.replace(/[\x80-\uffff]+/g, percentEncoded);
  const at = target.indexOf("?");
  const path = at < 0 ? target : target.slice(0, at);
  const given = at < 0 ? [] : target.slice(at + 1).split("&");
  const last = new Map(
    set.map(([name, value]) => [decoded(name), `${written(name)}=${written(value)}`]),
  );
  const removed = new Set(remove.map(decoded));
  const kept = given.filter((one) => {
    const name = decoded(one.split("=", 1)[0] ?? "");
    return !last.has(name) && !removed.has(name);
  });
  const added = [...last].filter(([name]) => !removed.has(name)).map(([, one]) => one);
  const query = [...kept, ...added].join("&");
  return query === "" ? path : `${path}?${query}`;
}

/**
 * The filter does the percent-encoding. This only encodes characters that would end the parameter
 * or the target.
 */
const written = (text: string): string => text.replace(/[^\x21-\x7e]|[#&=]/gu, percentEncoded);
