// A person as the provider's claims describe them, and the roles that bindings give them. Pure.

import { type Binding, isSubject } from "../../agent/api/operator/oidc.ts";
import { normalizeRoles, type Role } from "../../agent/api/operator/roles.ts";
import { isMapping, type Mapping } from "../../agent/api/schema/document.ts";
import { hashOfSecret } from "../ca/secrets.ts";

/** Each session stores its subjects. Later groups are ignored, which can only take roles away. */
export const GROUPS_MAX = 500;
const PLAIN_NAME = /^[A-Za-z0-9._@+-]{1,128}$/;

export interface OidcUser {
  /** For the audit. It begins with `oidc:`, which no token's name can. */
  readonly name: string;
  /** As bindings write them; `sub:` first. */
  readonly subjects: readonly string[];
}

/** `claims`: of a verified ID token, with those of the UserInfo endpoint (OpenID Connect Core 5.1). */
export function userFromClaims(
  claims: Mapping & { readonly sub: string },
  groupsClaim: string,
): OidcUser {
  const { sub, email, email_verified: isVerified, preferred_username: username } = claims;
  // Lower-casing outside ASCII would make two addresses one (the Kelvin sign becomes `k`).
  const address =
    isVerified === true && typeof email === "string" && /^[\x21-\x7e]+$/.test(email)
      ? email.toLowerCase()
      : undefined;
  const groups = [claimAt(claims, groupsClaim)].flat().filter((one) => typeof one === "string");
  const subjects = [
    `sub:${sub}`,
    ...(address === undefined ? [] : [`email:${address}`]),
    ...groups.slice(0, GROUPS_MAX).map((group) => `group:${group}`),
  ].filter(isSubject);
  if (address !== undefined && PLAIN_NAME.test(address))
    return { name: `oidc:${address}`, subjects };
  // People can often choose these claims, so a hash of `sub` keeps one person from passing for another.
  const label = [username, email, sub].find(
    (one) => typeof one === "string" && PLAIN_NAME.test(one),
  );
  return { name: `oidc:${label ?? "user"}~${hashOfSecret(sub).slice(0, 12)}`, subjects };
}

/** The claim of that whole name, as Auth0 writes URLs there; else a path such as Keycloak's `realm_access.roles`. */
export function claimAt(claims: Mapping, name: string): unknown {
  const path = Object.hasOwn(claims, name) ? [name] : name.split(".");
  return path.reduce<unknown>(
    (at, part) => (isMapping(at) && Object.hasOwn(at, part) ? at[part] : undefined),
    claims,
  );
}

/** Empty: the person has no access. */
export const boundRoles = ({ subjects }: OidcUser, bindings: readonly Binding[]): Role[] =>
  normalizeRoles(
    bindings.flatMap(({ subject, roles }) => (subjects.includes(subject) ? roles : [])),
  );
