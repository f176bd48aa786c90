// Translates Envoy's ext_authz filter to a CUSTOM AuthorizationPolicy.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/extensions/filters/http/ext_authz/v3/ext_authz.proto

import { STATUS_CODES } from "node:http";
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { CHECK_BODY_BYTES_MAX } from "#agent/api/ironmesh/mesh-config.ts";
import type { Mapping } from "#agent/api/schema/document.ts";
import { isHttpPort } from "#agent/api/schema/port-protocol.ts";
import { findCluster, readGrpcService } from "./clusters.ts";
import { type Draft, distinct, merged } from "./draft.ts";
import { readPatterns } from "./matchers.ts";
import { type Patch, readPercent, unlessEmpty } from "./patch.ts";
import { type Requests, toRules } from "./requests.ts";
import { readInboundTarget, readListenerPort, readVariants, reportProxyHeaders } from "./scope.ts";
import { portsOf } from "./workloads.ts";

/** Never writes ALLOW, because that would admit requests that the workload's other ALLOW policies deny. */
export function addPolicy(
  patch: Patch,
  draft: Draft,
  requests: Requests,
  provider?: Mapping,
): void {
  if (requests.length === 0) return;
  reportProxyHeaders(requests, patch, draft);
  const action = provider ? "CUSTOM" : "DENY";
  draft.add(patch, "AuthorizationPolicy", {
    ...readInboundTarget(patch, draft),
    action,
    provider,
    rules: toRules(requests),
  });
  if (readListenerPort(patch)) return;
  const ports = portsOf(patch.workloads).flatMap(({ targetPort, protocol }) =>
    protocol === undefined || isHttpPort({ protocol }) ? [] : targetPort,
  );
  draft.report(patch, [
    ports.length > 0 ? "refuses" : "todo",
    `the ${action} policy also denies traffic that is not HTTP`,
    ports.length > 0
      ? `list ${distinct(ports).join(", ")} as \`notPorts\` in each rule`
      : "if the workloads have such ports, list them as `notPorts` in each rule",
  ]);
}

export function translateExtAuthz(patch: Patch, draft: Draft): void {
  reportConditions(patch, draft);
  const variants = readVariants(patch, draft).map(({ requests, override }) => ({
    requests,
    provider: draft.addProvider(
      patch,
      readProvider(patch, draft, override?.message("check_settings")),
    ),
  }));
  for (const [name, group] of Map.groupBy(variants, ({ provider }) => provider.name))
    addPolicy(
      patch,
      draft,
      group.flatMap(({ requests }) => requests),
      { name },
    );
  if (/router|rbac/.test(patch.neighbour) || /ADD|AFTER/.test(patch.operation))
    draft.report(patch, [
      "todo",
      "the check runs before tokens are verified",
      "if the authorizer relies on a RequestAuthentication, let it verify the token itself",
    ]);
}

function reportConditions(patch: Patch, draft: Draft): void {
  const { config } = patch;
  const isPartial =
    config.has("filter_enabled") && readPercent(config.at("filter_enabled.default_value")) < 100;
  if (isPartial || config.copy("filter_enabled_metadata") !== undefined)
    draft.report(patch, [
      "refuses",
      "the result checks all requests, regardless of filter_enabled and its metadata",
      "restrict the policy's rules",
    ]);
}

/** The fields that both kinds of provider have. `route` is a route's CheckSettings. */
function readCheckOptions(config: ProtoMessage, route?: ProtoMessage): Mapping {
  const own = readBodyOptions(config);
  const body = route?.has("with_request_body") ? readBodyOptions(route) : own;
  const code = config.message("status_on_error").value("code");
  return {
    failOpen: config.flag("failure_mode_allow"),
    statusOnError:
      typeof code === "number"
        ? String(code)
        : (Object.entries(STATUS_CODES).find(
            ([, text]) => text?.replaceAll(" ", "") === code,
          )?.[0] ?? code),
    includeRequestBodyInCheck: route?.flag("disable_request_body_buffering") ? undefined : body,
  };
}

function readBodyOptions(holder: ProtoMessage): Mapping {
  const body = holder.message("with_request_body");
  const bytes = body.count("max_request_bytes");
  if (bytes && bytes > CHECK_BODY_BYTES_MAX)
    body.reject("max_request_bytes", "is lowered to 1 MiB, the most that a check can carry");
  return {
    maxRequestBytes: bytes && Math.min(bytes, CHECK_BODY_BYTES_MAX),
    allowPartialMessage: body.flag("allow_partial_message"),
    packAsBytes: body.flag("pack_as_bytes"),
  };
}

function readProvider(patch: Patch, draft: Draft, route?: ProtoMessage): Mapping {
  const { config } = patch;
  const shared = readCheckOptions(config, route);
  const grpc = config.message("grpc_service");
  return config.has("http_service")
    ? { envoyExtAuthzHttp: merged(readHttpService(patch, draft), shared) }
    : {
        envoyExtAuthzGrpc: merged(readGrpcService(grpc, patch, draft), {
          timeout: grpc.duration("timeout") ?? "200ms",
          ...shared,
        }),
      };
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
    timeout: server.duration("timeout") ?? "200ms",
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
        // A check always has the pseudo-headers, and a denial its status.
        return readPatterns(pattern).filter(
          (name) => !name.startsWith(field === "allowed_headers" ? ":" : ":status"),
        );
      }),
  );
