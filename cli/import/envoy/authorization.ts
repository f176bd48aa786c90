// Translates Envoy's ext_authz and RBAC filters to AuthorizationPolicies.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/extensions/filters/http/ext_authz/v3/ext_authz.proto
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/config/rbac/v3/rbac.proto
import { STATUS_CODES } from "node:http";
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import type { Mapping } from "#agent/api/schema/document.ts";
import { findCluster, readGrpcService } from "./clusters.ts";
import { type Draft, merged } from "./draft.ts";
import { headerIn, readHeaderMatcher, readPatterns } from "./matchers.ts";
import { type Patch, readDuration, unlessEmpty, unsupported } from "./patch.ts";
import { ALL, and, not, type Requests, toRules, where } from "./requests.ts";
import { readEnabled, readInboundTarget, readListenerPort, readVariants } from "./scope.ts";

/** Never writes ALLOW, because that would admit requests that the workload's other ALLOW policies deny. */
export function addPolicy(
  patch: Patch,
  draft: Draft,
  requests: Requests,
  provider?: Mapping,
): void {
  if (requests.length === 0) return;
  const action = provider ? "CUSTOM" : "DENY";
  draft.add(patch, "AuthorizationPolicy", {
    ...readInboundTarget(patch, draft),
    action,
    provider,
    rules: toRules(requests),
  });
  if (!readListenerPort(patch))
    draft.report(patch, [
      "todo",
      `the ${action} policy also denies traffic that is not HTTP`,
      "if the workloads have such ports, list them as `notPorts` in each rule",
    ]);
}

export function translateExtAuthz(patch: Patch, draft: Draft): void {
  const { config } = patch;
  const body = config.message("with_request_body");
  const code = config.message("status_on_error").value("code");
  const shared = {
    failOpen: config.flag("failure_mode_allow"),
    statusOnError:
      typeof code === "number"
        ? String(code)
        : (Object.entries(STATUS_CODES).find(
            ([, text]) => text?.replaceAll(" ", "") === code,
          )?.[0] ?? code),
    includeRequestBodyInCheck: {
      maxRequestBytes: body.count("max_request_bytes"),
      allowPartialMessage: body.flag("allow_partial_message"),
      packAsBytes: body.flag("pack_as_bytes"),
    },
  };
  const grpc = config.message("grpc_service");
  const provider = config.has("http_service")
    ? { envoyExtAuthzHttp: merged(readHttpService(patch, draft), shared) }
    : {
        envoyExtAuthzGrpc: merged(readGrpcService(grpc, patch, draft), {
          timeout: readDuration(grpc, "timeout") ?? "200ms",
          ...shared,
        }),
      };
  addPolicy(patch, draft, readEnabled(patch, draft), draft.addProvider(patch, provider));
  if (/router|rbac/.test(patch.neighbour) || /ADD|AFTER/.test(patch.operation))
    draft.report(patch, [
      "todo",
      "the check runs before tokens are verified",
      "if the authorizer relies on a RequestAuthentication, let it verify the token itself",
    ]);
}

function readHttpService(patch: Patch, draft: Draft): Mapping {
  const http = patch.config.message("http_service");
  const server = http.message("server_uri");
  server.text("uri"); // Envoy uses only the cluster.
  const request = http.message("authorization_request");
  const response = http.message("authorization_response");
  const added = request
    .list("headers_to_add")
    .map((header) => [header.text("key"), header.text("value")]);
  return {
    ...findCluster(server.text("cluster") ?? "", "HTTP", patch, draft),
    timeout: readDuration(server, "timeout") ?? "200ms",
    pathPrefix: http.text("path_prefix") || undefined,
    includeRequestHeadersInCheck:
      readNames(patch.config, "allowed_headers") ?? readNames(request, "allowed_headers"),
    includeAdditionalHeadersInCheck: unlessEmpty(added) && Object.fromEntries(added),
    headersToUpstreamOnAllow: readNames(response, "allowed_upstream_headers"),
    headersToDownstreamOnDeny: readNames(response, "allowed_client_headers"),
    headersToDownstreamOnAllow: readNames(response, "allowed_client_headers_on_success"),
  };
}

const readNames = (holder: ProtoMessage, field: string) =>
  unlessEmpty(
    holder
      .message(field)
      .list("patterns")
      .flatMap((pattern) => {
        pattern.flag("ignore_case");
        // A check always has the pseudo-headers.
        return readPatterns(pattern).filter(
          (name) => field !== "allowed_headers" || !name.startsWith(":"),
        );
      }),
  );

export function translateRbac(patch: Patch, draft: Draft): void {
  const denied = readVariants(patch, draft).flatMap(({ requests, override }) => {
    const config = override?.message("rbac") ?? patch.config;
    if (!config.has("rules")) return [];
    const policies = config.at("rules.policies");
    const matching = policies.keys().flatMap((name) => {
      const policy = policies.message(name);
      return and(
        policy.list("permissions").flatMap(readRule),
        policy.list("principals").flatMap(readRule),
      );
    });
    const action = config.message("rules").oneOf("action", ["ALLOW", "DENY"]);
    return and(requests, action === "DENY" ? matching : not(matching));
  });
  if (
    patch.match.at("listener.filter_chain.filter").text("name")?.endsWith("tcp_proxy") &&
    !readListenerPort(patch)
  )
    draft.report(patch, ["refuses", "the policy also applies to HTTP ports", "set portNumber"]);
  addPolicy(patch, draft, patch.applyTo === "NETWORK_FILTER" ? byConnection(denied) : denied);
}

/** A network filter does not read x-forwarded-for. */
const byConnection = (requests: Requests): Requests =>
  requests.map((conditions) =>
    conditions.map((condition) =>
      condition.key === "remote.ip" ? { ...condition, key: "source.ip" } : condition,
    ),
  );

const addressIn = (key: string) => (range: ProtoMessage) =>
  where(key, `${range.text("address_prefix")}/${range.count("prefix_len") ?? 0}`);

/** The fields of a Permission or a Principal that are messages. */
const RULES: Record<string, (message: ProtoMessage) => Requests> = {
  and_rules: (set) => and(...set.list("rules").map(readRule)),
  and_ids: (set) => and(...set.list("ids").map(readRule)),
  or_rules: (set) => set.list("rules").flatMap(readRule),
  or_ids: (set) => set.list("ids").flatMap(readRule),
  not_rule: (rule) => not(readRule(rule)),
  not_id: (rule) => not(readRule(rule)),
  header: readHeaderMatcher,
  url_path: (matcher) => headerIn(":path", ...readPatterns(matcher.message("path"))),
  source_ip: addressIn("source.ip"),
  direct_remote_ip: addressIn("source.ip"),
  remote_ip: addressIn("remote.ip"),
  destination_ip: addressIn("destination.ip"),
  authenticated: (peer) =>
    where(
      "source.principal",
      ...readPatterns(peer.message("principal_name")).map(
        (name) => /^spiffe:\/\/(.+)/.exec(name)?.[1] ?? unsupported(peer),
      ),
    ),
};

function readRule(rule: ProtoMessage): Requests {
  if (rule.flag("any")) return ALL;
  if (rule.has("destination_port")) return where("ports", String(rule.count("destination_port")));
  const [name, read] =
    Object.entries(RULES).find(([field]) => rule.has(field)) ?? unsupported(rule);
  return read(rule.message(name));
}
