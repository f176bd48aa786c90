// Where a request holds tokens. Every token at a place that some rule names must be valid, so all are found, however they are written:
// an app behind may read the one that a check has missed.

/** What is asked of a request's head; the data path's own record is one. Fields are numbered, field i's value lies at fields[4 * i + 2] to
 *  fields[4 * i + 3] of `bytes`. */
export interface TokenHead {
  readonly bytes: Uint8Array;
  readonly fields: Int32Array;
  readonly method: string;
  readonly query: string;
  readonly queryStart: number;
  readonly queryEnd: number;
  find(lowerName: string, from?: number): number;
  value(index: number): string;
  /** Keeps the field from the app. */
  dropField(index: number): void;
}

/** A token in the query, as offsets into it. */
export interface FoundParam {
  readonly token: string;
  readonly start: number;
  readonly end: number;
}

/** A value ends at `&` alone. Some programs also begin a name behind `;` (Rack 2, Go before 1.17). Reads each byte once or twice, however
 *  many names there are. */
export function paramsNamed(query: string, name: string): readonly FoundParam[] {
  // Nearly every query holds neither the name nor a way to disguise it.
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
/** As programs may read it: PHP drops blanks before a name and what follows a zero byte, and has `_` for some characters. */
export const paramName = (text: string): string =>
  DISGUISE.test(text)
    ? decoded(text)
        .replace(/^ +|\0.*$/gs, "")
        .replace(/[ .[]/g, "_")
    : text;

const NONE: readonly FoundParam[] = [];

/** As forms write it. What is no encoding stays as it is, and is then no token. */
export function decoded(text: string): string {
  if (!/[%+]/.test(text)) return text;
  try {
    return decodeURIComponent(text.replaceAll("+", " "));
  } catch {
    return text;
  }
}

/** Of all Cookie fields (RFC 6265 5.4), without quotes. */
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

/** Browsers send no credentials with it, and ask what they may send (Fetch, 3.3). */
export function isPreflight(head: TokenHead): boolean {
  if (head.method !== "OPTIONS") return false;
  const [origin, method] = [head.find("origin"), head.find("access-control-request-method")];
  return origin >= 0 && method >= 0 && head.value(origin) !== "" && head.value(method) !== "";
}
