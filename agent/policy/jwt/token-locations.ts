// Finds JWTs in a request's query and cookies. Every token at a configured location must be valid,
// so every spelling is found. Otherwise the app might read a token that the check missed.

/**
 * The part of a request head that token lookup needs. The data path's head record implements it.
 * Field i's value spans fields[4 * i + 2] to fields[4 * i + 3] of `bytes`.
 */
export interface TokenHead {
  readonly bytes: Uint8Array;
  readonly fields: Int32Array;
  readonly method: string;
  readonly query: string;
  readonly queryStart: number;
  readonly queryEnd: number;
  find(lowerName: string, from?: number): number;
  value(index: number): string;
  /** Removes the field before the request is forwarded. */
  dropField(index: number): void;
}

/** A token in the query, as offsets into it. */
export interface FoundParam {
  readonly token: string;
  readonly start: number;
  readonly end: number;
}

/**
 * Finds all query parameters with this name. A value ends only at `&`, but some apps also start a
 * name after `;` (Rack 2, Go before 1.17). Each byte is read at most twice, however many names
 * there are.
 */
export function paramsNamed(query: string, name: string): readonly FoundParam[] {
  // Fast path: nearly every query contains neither the name nor a way to disguise it.
  if (!query.includes(name) && !DISGUISE.test(query)) return NONE;
  const wanted = paramName(name);
  const found: FoundParam[] = [];
  let start = 0;
  for (const pair of query.split("&")) {
    const end = start + pair.length;
    for (const part of pair.split(";")) {
      const equals = part.indexOf("=");
      const isWanted = equals >= 0 && paramName(part.slice(0, equals)) === wanted;
      const token = isWanted ? decoded(query.slice(start + equals + 1, end)) : "";
      if (token !== "") {
        found.push({ token, start, end });
        break;
      }
      start += part.length + 1;
    }
    start = end + 1;
  }
  return found;
}

const DISGUISE = /[%+.[]/;
/**
 * Normalises a name as apps may read it. PHP drops leading spaces and everything after a zero byte,
 * and replaces some characters with `_`.
 */
export const paramName = (text: string): string =>
  DISGUISE.test(text)
    ? decoded(text)
        .replace(/^ +|\0.*$/gs, "")
        .replace(/[ .[]/g, "_")
    : text;

const NONE: readonly FoundParam[] = [];

/** Form-decodes the text. Invalid encodings are returned unchanged, and then fail as tokens. */
export function decoded(text: string): string {
  if (!/[%+]/.test(text)) return text;
  try {
    return decodeURIComponent(text.replaceAll("+", " "));
  } catch {
    return text;
  }
}

/** Returns the unquoted values of this cookie from all Cookie fields (RFC 6265 5.4). */
export function cookiesNamed(head: TokenHead, name: string): readonly string[] {
  const found: string[] = [];
  const wanted = paramName(name);
  for (let at = head.find("cookie"); at >= 0; at = head.find("cookie", at + 1))
    for (const pair of head.value(at).split(";")) {
      const equals = pair.indexOf("=");
      if (equals < 0 || paramName(pair.slice(0, equals).trim()) !== wanted) continue;
      const value = pair.slice(equals + 1).trim();
      const token = /^".*"$/.test(value) ? value.slice(1, -1) : value;
      if (token !== "") found.push(token);
    }
  return found;
}

/** True for a CORS preflight, which browsers send without credentials (Fetch, 3.3). */
export function isPreflight(head: TokenHead): boolean {
  if (head.method !== "OPTIONS") return false;
  const [origin, method] = [head.find("origin"), head.find("access-control-request-method")];
  return origin >= 0 && method >= 0 && head.value(origin) !== "" && head.value(method) !== "";
}
