// The rules by which policies match the caller of a partner (docs/reference/federation.md).
import type { SourceMatch } from "#agent/policy/authorization-rules.ts";
import type { AuthzInput } from "./attributes.ts";
import { trustDomainOf } from "./identity-parts.ts";

/**
 * The caller's partner, or undefined. The port's list suffices, because a partner's connection
 * resolves to no other port (inboundFor()).
 */
export function partnerOf({
  caller,
  destination,
}: Pick<AuthzInput, "caller" | "destination">): string | undefined {
  if (destination.exports === undefined) return undefined;
  const domain = trustDomainOf(caller.identity);
  return destination.exports.some(({ partner }) => partner === domain) ? domain : undefined;
}

/** True if `trustDomains` has the name, or a principal begins with it. No wildcard counts. */
export const namesPartner = (
  { trustDomains, principals = [] }: SourceMatch,
  partner: string,
): boolean =>
  trustDomains?.includes(partner) === true ||
  principals.some((principal) => isOf(principal, partner));

/** The sources that can admit the partner's callers, without a wildcard that stands beside its name. */
export const sourcesNaming = (from: readonly SourceMatch[], partner: string): SourceMatch[] =>
  from
    .filter((source) => namesPartner(source, partner))
    .map((source) =>
      source.trustDomains?.includes(partner)
        ? source
        : { ...source, principals: source.principals?.filter((one) => isOf(one, partner)) },
    );

const isOf = (principal: string, partner: string): boolean =>
  principal.startsWith(partner) && principal[partner.length] === "/";

/**
 * The identity whose namespace and service account a policy compares. Those names are the mesh's
 * own, unless their source also names the partner.
 */
export function namespacedIdentity(input: AuthzInput, source?: SourceMatch): string | undefined {
  const partner = partnerOf(input);
  const isForeign = partner !== undefined && !(source && namesPartner(source, partner));
  return isForeign ? undefined : input.caller.identity;
}
