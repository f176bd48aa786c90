// Stores an end user's claims among the recorded headers of a request, and restores them for
// explanations. Only claims that policies read are stored, under their condition keys.
import { claimPathOf } from "#agent/api/schema/policy-values.ts";
import type { Authorization, AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import { type Claims, claimAt, type EndUser, parseClaims } from "#agent/policy/end-user.ts";

export type RecordedField = readonly [name: string, value: string];

export const claimName = (path: readonly string[]): string =>
  `request.auth.claims[${path.join("][")}]`;

const ISSUER = ["iss"];
const SUBJECT = ["sub"];

function claimsReadBy({ from, when }: AuthorizationRule): readonly (readonly string[])[] {
  const claims = when.flatMap(({ key }) => (key.is === "claim" ? [key.path] : []));
  const needsPrincipal =
    from.some(
      (source) => (source.requestPrincipals ?? source.notRequestPrincipals) !== undefined,
    ) || when.some(({ key }) => key.is === "request.auth.principal");
  return needsPrincipal || claims.length > 0 ? [ISSUER, SUBJECT, ...claims] : [];
}

export const claimPaths = ({ deny, allow }: Authorization) =>
  [...deny, ...allow].flatMap(({ rules }) => rules.flatMap(claimsReadBy));

/**
 * Returns the claims that policies read, by name and with JSON values. Empty if no policy depends
 * on the user.
 */
export function claimsToRecord(authorization: Authorization, { claims }: EndUser): RecordedField[] {
  const found = new Map<string, string>();
  for (const path of claimPaths(authorization)) {
    const value = claimAt(claims, path);
    if (value !== undefined) found.set(claimName(path), JSON.stringify(value));
  }
  return [...found];
}

/** Rebuilds the end user from recorded fields. Undefined if they contain no claim. */
export function userIn(fields: Iterable<RecordedField>): EndUser | undefined {
  const claims: Record<string, unknown> = {};
  let isThere = false;
  for (const [name, value] of fields) {
    const path = claimPathOf(name);
    if (path === undefined) continue;
    isThere = true;
    put(claims, path, parseClaimValue(value));
  }
  return isThere ? { claims } : undefined;
}

function parseClaimValue(text: string): unknown {
  try {
    return parseClaims(text);
  } catch {
    return text;
  }
}

function put(claims: Record<string, unknown>, path: readonly string[], value: unknown): void {
  const [name = "", ...rest] = path;
  const inner = Object.hasOwn(claims, name) ? claims[name] : undefined;
  const isOpen = typeof inner === "object" && inner !== null && !Array.isArray(inner);
  const next: Record<string, unknown> = isOpen ? (inner as Claims) : {};
  if (rest.length > 0) put(next, rest, value);
  // Plain assignment is unsafe, because a claim may be named `__proto__`.
  Object.defineProperty(claims, name, {
    value: rest.length > 0 ? next : value,
    enumerable: true,
    configurable: true,
    writable: true,
  });
}
