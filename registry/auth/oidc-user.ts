// Derives a user from OpenID Connect claims, and the user's roles from role bindings. Pure.

import { type Binding, isSubject } from "#agent/api/operator/oidc.ts";
import { normalizeRoles, type Role } from "#agent/api/operator/roles.ts";
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { hashOfSecret } from "#registry/ca/secrets.ts";

/**
 * Limit on groups, because each session stores its subjects. Further groups are ignored, which can
 * only remove roles, and makes the user partial.
 */
export const GROUPS_MAX = 500;
const PLAIN_NAME = /^[A-Za-z0-9._@+-]{1,128}$/;

export interface OidcUser {
  /** The name in the audit log. It starts with `oidc:`, which is not allowed in a token's name. */
  readonly name: string;
  /** Subjects in the form that bindings use, with `sub:` first. */
  readonly subjects: readonly string[];
  /** `subjects` may lack groups or the address, which a DENY policy may name. */
  readonly isPartial?: true;
}

/**
 * Builds the user from the claims of a verified ID token, merged with those from UserInfo (OpenID
 * Connect Core 5.1).
 */
export function userFromClaims(
  claims: Mapping & { readonly sub: string },
  groupsClaim: string,
): OidcUser {
  const { sub, email, email_verified: verified, preferred_username: username } = claims;
  const isVerified = verified === true || verified === "true"; // Cognito's UserInfo has a string
  // ASCII only: lower-casing other characters could merge two addresses (the Kelvin sign becomes
  // `k`).
  const address =
    isVerified && typeof email === "string" && /^[\x21-\x7e]+$/.test(email)
      ? email.toLowerCase()
      : undefined;
  const groups = [claimAt(claims, groupsClaim)].flat().filter((one) => typeof one === "string");
  const subjects = [
    `sub:${sub}`,
    ...(address === undefined ? [] : [`email:${address}`]),
    ...groups.slice(0, GROUPS_MAX).map((group) => `group:${group}`),
  ].filter(isSubject);
  const isPartial =
    groups.some((group) => group !== "" && !subjects.includes(`group:${group}`)) ||
    claimAt(claims, `_claim_names.${groupsClaim}`) !== undefined; // OpenID Connect Core 5.6.2
  const known = { subjects, ...(isPartial && { isPartial }) };
  if (address !== undefined && PLAIN_NAME.test(address))
    return { name: `oidc:${address}`, ...known };
  // Users can often choose these claims, so a hash of `sub` is appended to prevent impersonation.
  const label = [username, email, sub].find(
    (one) => typeof one === "string" && PLAIN_NAME.test(one),
  );
  return { name: `oidc:${label ?? "user"}~${hashOfSecret(sub).slice(0, 12)}`, ...known };
}

/**
 * Reads a claim by its literal name (Auth0 uses URLs), or else by a dotted path such as Keycloak's
 * `realm_access.roles`.
 */
export function claimAt(claims: Mapping, name: string): unknown {
  const path = Object.hasOwn(claims, name) ? [name] : name.split(".");
  return path.reduce<unknown>(
    (at, part) => (isMapping(at) && Object.hasOwn(at, part) ? at[part] : undefined),
    claims,
  );
}

/** The roles that the bindings grant. Empty: the user has no access. */
export const boundRoles = ({ subjects }: OidcUser, bindings: readonly Binding[]): Role[] =>
  normalizeRoles(
    bindings.flatMap(({ subject, roles }) => (subjects.includes(subject) ? roles : [])),
  );
