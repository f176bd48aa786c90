// Translates Envoy's JWT filter.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/extensions/filters/http/jwt_authn/v3/config.proto
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { addPolicy } from "./authorization.ts";
import type { Draft } from "./draft.ts";
import { headerIn, readRouteMatch } from "./matchers.ts";
import { type Patch, Untranslatable, unlessEmpty, unsupported } from "./patch.ts";
import { isPlugin } from "./plugins.ts";
import { ALL, and, firstMatches, not, type Requests, where } from "./requests.ts";
import { readInboundTarget, readVariants } from "./scope.ts";

export function translateJwt(patch: Patch, draft: Draft): void {
  const { config } = patch;
  const providers = config.message("providers");
  const jwtRules = providers.keys().map((name) => readProvider(providers.message(name)));
  const issuers = jwtRules.map(({ issuer }) => issuer);
  const keySets = new Set(jwtRules.map(({ jwks, jwksUri }) => jwks ?? jwksUri));
  if (keySets.size > 1 && (issuers.includes(undefined) || new Set(issuers).size < issuers.length))
    draft.report(patch, [
      "opens",
      "policies distinguish providers only by issuer and audience",
      "give each provider its own issuer",
    ]);
  const readsClaims = draft.patches.some(
    (other) => isPlugin(other) && JSON.stringify(other.written).includes("jwt_authn"),
  );
  for (const name of providers.keys())
    if ((providers.message(name).text("payload_in_metadata") ?? "payload") !== "payload")
      draft.report(patch, [
        readsClaims ? "differs" : "todo",
        "plug-ins find the claims under the key `payload`",
        "change the plug-ins that read another key",
      ]);
  const failing = (holder: ProtoMessage): Requests => {
    const name = holder.text("requirement_name");
    const named = config.message("requirement_map");
    if (name !== undefined && !named.has(name)) return ALL;
    return not(
      readRequirement(
        name === undefined ? holder.message("requires") : named.message(name),
        providers,
      ),
    );
  };
  const rules = config
    .list("rules")
    .map((rule) => ({ rule, requests: readRouteMatch(rule.message("match")) }));
  const byRules = firstMatches(rules).flatMap(({ rule, requests }) => and(requests, failing(rule)));
  const denied = readVariants(patch, draft).flatMap(({ requests, override }) =>
    and(requests, override?.has("requirement_name") ? failing(override) : byRules),
  );
  const preflights = and(
    where("methods", "OPTIONS"),
    headerIn("origin", "*"),
    headerIn("access-control-request-method", "*"),
  );
  draft.add(patch, "RequestAuthentication", { ...readInboundTarget(patch, draft), jwtRules });
  addPolicy(patch, draft, and(denied, not(config.flag("bypass_cors_preflight") ? preflights : [])));
  draft.report(patch, [
    "differs",
    "a missing token gets 403 instead of 401, and an invalid token gets 401 on every path",
    "check that the clients handle both",
  ]);
}

function readProvider(provider: ProtoMessage) {
  const remote = provider.at("remote_jwks.http_uri");
  remote.text("cluster");
  const local = provider.message("local_jwks");
  const encoded = local.text("inline_bytes");
  return {
    issuer: provider.text("issuer"),
    audiences: unlessEmpty(provider.texts("audiences")),
    jwksUri: remote.text("uri"),
    timeout: remote.duration("timeout"),
    jwks: encoded ? Buffer.from(encoded, "base64").toString() : local.text("inline_string"),
    spaceDelimitedClaims: unlessEmpty(
      provider.message("normalize_payload_in_metadata").texts("space_delimited_claims"),
    ),
    fromHeaders: unlessEmpty(
      provider
        .list("from_headers")
        .map((header) => ({ name: header.text("name"), prefix: header.text("value_prefix") })),
    ),
    fromParams: unlessEmpty(provider.texts("from_params")),
    fromCookies: unlessEmpty(provider.texts("from_cookies")),
    forwardOriginalToken: provider.flag("forward"),
    outputPayloadToHeader: provider.text("forward_payload_header"),
    outputClaimToHeaders: unlessEmpty(
      provider
        .list("claim_to_headers")
        .map((entry) => ({ header: entry.text("header_name"), claim: entry.text("claim_name") })),
    ),
  };
}

/** The requests that meet a JwtRequirement, among those without an invalid token. */
function readRequirement(requirement: ProtoMessage, providers: ProtoMessage): Requests {
  if (requirement.keys().length === 0 || requirement.value("allow_missing")) return ALL;
  if (requirement.has("allow_missing_or_failed")) return ALL; // It stays unread, and is reported.
  const [only, second] = requirement.message("requires_all").list("requirements");
  if (only && !second) return readRequirement(only, providers);
  if (requirement.has("requires_any"))
    return requirement
      .message("requires_any")
      .list("requirements")
      .flatMap((inner) => readRequirement(inner, providers));
  const holder = requirement.has("provider_name")
    ? requirement
    : requirement.message("provider_and_audiences");
  const name = holder.text("provider_name") ?? unsupported(requirement);
  if (!providers.has(name)) throw new Untranslatable(`the provider ${name} is not defined`);
  const provider = readProvider(providers.message(name));
  const audiences = unlessEmpty(holder.texts("audiences")) ?? provider.audiences;
  return and(
    where("request.auth.claims[iss]", provider.issuer ?? "*"),
    audiences ? where("request.auth.audiences", ...audiences) : ALL,
  );
}
