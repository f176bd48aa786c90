// Reads a normalized path as many apps do. The default `pathNormalization` keeps these spellings, and
// a request that matches no OIDCAuthentication passes without a login.

const SPELLING = /;|\/\/|%2f|%5c/i;
const ENCODED_SLASH = /%2f|%5c/gi;

/** Removes path parameters, and decodes and merges slashes. `path` has no query. */
export function lenientPath(path: string): string {
  if (!SPELLING.test(path)) return path;
  return path
    .replace(/;[^/]*/g, "")
    .replace(ENCODED_SLASH, "/")
    .replace(/\/\.(?=\/|$)/g, "/")
    .replace(/\/+/g, "/");
}

/** True if decoding slashes reveals a `..` segment. Apps differ in the path to which that leads. */
export const hasHiddenParent = (path: string): boolean =>
  /\/\.\.(?:[/;]|$)/.test(path.replace(ENCODED_SLASH, "/"));
