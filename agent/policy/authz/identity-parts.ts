// Extracts the parts that policies match from a SPIFFE ID,
// `spiffe://TRUST_DOMAIN/ns/NAMESPACE/sa/ACCOUNT`. Each part is undefined for a client without an
// identity, and for an identity of another form.
import { isUserPrincipal } from "#agent/api/security/user-principals.ts";

const SCHEME = "spiffe://";
const NAMESPACE = "/ns/";
const ACCOUNT = "/sa/";

/** The identity without `spiffe://`, as policies write it. */
export const principalOf = (identity: string | undefined): string | undefined =>
  identity?.startsWith(SCHEME) ? identity.slice(SCHEME.length) : identity;

export function trustDomainOf(identity: string | undefined): string | undefined {
  if (identity?.startsWith(SCHEME) !== true) return undefined;
  const end = identity.indexOf("/", SCHEME.length);
  return end < 0 ? identity.slice(SCHEME.length) : identity.slice(SCHEME.length, end);
}

export function namespaceOf(identity: string | undefined): string | undefined {
  if (identity === undefined || isUserPrincipal(identity)) return undefined;
  const start = identity.indexOf(NAMESPACE);
  const end = identity.indexOf(ACCOUNT, start + NAMESPACE.length);
  return start < 0 || end < 0 ? undefined : identity.slice(start + NAMESPACE.length, end);
}

/** `NAMESPACE/ACCOUNT` */
export function accountOf(identity: string | undefined): string | undefined {
  const namespace = namespaceOf(identity);
  if (identity === undefined || namespace === undefined) return undefined;
  const start = identity.indexOf(ACCOUNT, identity.indexOf(NAMESPACE)) + ACCOUNT.length;
  const end = identity.indexOf("/", start);
  return `${namespace}/${end < 0 ? identity.slice(start) : identity.slice(start, end)}`;
}

/** The trust domain of a partner's identity, or of a former partner's. Undefined for any other. */
export function foreignDomainOf(identity: string | undefined, own: string): string | undefined {
  const domain = trustDomainOf(identity);
  return domain === own ? undefined : domain;
}

/**
 * For messages: `NAMESPACE/ACCOUNT` for an identity of the mesh, and the whole principal for another
 * trust domain's. `own` is undefined if the server is from a release without partners.
 */
export function shortIdentity(identity: string, own: string | undefined): string {
  const isForeign = own !== undefined && foreignDomainOf(identity, own) !== undefined;
  return isForeign
    ? identity.slice(SCHEME.length)
    : identity.replace(/^spiffe:\/\/[^/]+\/ns\/([^/]+)\/sa\//, "$1/");
}
