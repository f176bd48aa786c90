// API types and rules of pipeline logins. A pipeline presents its CI system's OIDC token, and a
// binding gives roles to tokens with certain claims, as in Vault's JWT auth method.
import type { Role } from "./roles.ts";

/** The operator of a pipeline's session. No token's name has a colon. */
export const PIPELINE_PREFIX = "ci:";
export const isPipelineName = (text: string): boolean =>
  /^[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?$/.test(text);

/** Accepted values by a claim's name or dotted path. A value that ends in `*` is a prefix. */
export type BoundClaims = { readonly [claim: string]: readonly string[] };

/** PUT /v1/pipelines/:name */
export interface PipelineRequest {
  /** Exactly as the CI system writes it in `iss`. */
  readonly issuer: string;
  /** A token's `aud` must contain it. */
  readonly audience: string;
  /** A token must match one value of every claim. */
  readonly claims: BoundClaims;
  readonly roles: readonly Role[];
  readonly sessionSeconds: number;
  /** CAs of the issuer's certificate. Absent: those that the server's machine trusts. */
  readonly caPem?: string | undefined;
}
export interface Pipeline extends PipelineRequest {
  readonly name: string;
}
export type PipelineView = Omit<Pipeline, "caPem"> & { readonly hasCa: boolean };

/** By a public issuer's host, the claims that name a customer. Its other customers choose the rest. */
const OWNER_CLAIMS = new Map([
  [
    "token.actions.githubusercontent.com",
    ["repository_id", "repository", "repository_owner_id", "repository_owner"],
  ],
  ["gitlab.com", ["project_id", "project_path", "namespace_id", "namespace_path"]],
  ["agent.buildkite.com", ["organization_id", "organization_slug"]],
]);
/** The first entries cover those products on other hosts. `sub` is unique within any issuer. */
const OTHER_OWNER_CLAIMS = [
  ...[...OWNER_CLAIMS.values()].flat(),
  ...["oidc.circleci.com/project-id", "repositoryUuid", "workspaceUuid", "sub"],
];

/** Whether the issuer is a public CI system. */
export const isPipelineIssuer = (issuer: string): boolean =>
  OWNER_CLAIMS.has(URL.parse(issuer)?.hostname ?? "");

/** Returns a message if the claims would admit the pipelines of the issuer's other customers. */
export function ownerProblem({
  issuer,
  claims,
}: Pick<PipelineRequest, "issuer" | "claims">): string | undefined {
  const names = OWNER_CLAIMS.get(URL.parse(issuer)?.hostname ?? "") ?? OTHER_OWNER_CLAIMS;
  const isExact = (name: string) => claims[name]?.every((value) => !value.endsWith("*"));
  if (names.some(isExact)) return undefined;
  return `would admit other people's repositories: bind one of ${names.join(", ")}, without a *`;
}

/** Such as `repository=acme/shop ref=refs/heads/main|refs/tags/*`. */
export const claimsText = (claims: BoundClaims): string =>
  Object.entries(claims)
    .map(([name, values]) => `${name}=${values.join("|")}`)
    .join(" ");
