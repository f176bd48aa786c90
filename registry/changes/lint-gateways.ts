// Lints Gateways, the routes that reference them, and the hosts that serve them.

import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { kindOf } from "#agent/api/kinds.ts";
import type { GatewayServerSpec, GatewaySpec } from "#agent/api/networking/gateway.ts";
import type { VirtualServiceSpec } from "#agent/api/networking/virtual-service.ts";
import { qualifiedNameOf, readKubernetesGateway, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isHttpProtocol, isHttps, isTlsProtocol } from "#agent/api/schema/port-protocol.ts";
import type { Problem } from "#agent/base/result.ts";
import { readServerHost } from "#agent/policy/compile/gateways/gateway-servers.ts";
import { serves, withServers } from "#agent/policy/compile/routes/listeners.ts";
import { qualifiedGateway } from "#agent/policy/compile/routes/routes.ts";
import { kubernetesHost, meshHost, wildcardMatches } from "#agent/policy/match/hosts.ts";

/** Warns about a VirtualService that would get no traffic, because its Gateways serve other hosts. */
export function lintGatewayBindings(
  document: ResourceDocument,
  all: readonly ResourceDocument[],
): Problem[] {
  if (document.kind !== "VirtualService") return [];
  const { gateways = [], hosts = [] } = document.spec as VirtualServiceSpec;
  const names = gateways.map((one) => qualifiedGateway(one, document.metadata.namespace));
  const known = all.filter((one) => kindOf(one) === "Gateway");
  const warn = (path: string, reason: string): Problem => ({
    document: titleOf(document),
    path,
    reason,
    severity: "warning",
  });
  const named = known.filter((one) => names.includes(qualifiedNameOf(one)));
  // KnownNames reports a missing Gateway. With `mesh`, a host may be meant only for clients inside it.
  if (names.length === 0 || named.length < new Set(names).size) return [];
  const offered = named.flatMap((one) => hostsFor(document.metadata.namespace, one));
  const wanted = new Set(named.flatMap(({ spec }) => (spec as GatewaySpec).servers.map(rulesFor)));
  const idle = RULES.filter((kind) => hasRules(document, kind) && !wanted.has(kind)).map((kind) =>
    warn(
      `spec.${kind}`,
      `routes no traffic at ${names.join(", ")}: the servers there use ${[...wanted].map((one) => `\`${one}\``).join(" and ")} rules`,
    ),
  );
  const unknown = hosts.flatMap((host, i) =>
    isOffered(host.toLowerCase(), document.metadata.namespace, offered)
      ? []
      : warn(
          `spec.hosts[${i}]`,
          `is ${host}, which is not served by ${names.join(", ")}: ${offered.length === 0 ? `no server there is for namespace ${document.metadata.namespace}` : `the hosts there are ${[...new Set(offered)].join(", ")}`}`,
        ),
  );
  return [...idle, ...unknown];
}

const RULES = ["http", "tls", "tcp"] as const;
const hasRules = ({ spec }: ResourceDocument, kind: (typeof RULES)[number]): boolean =>
  (spec as VirtualServiceSpec)[kind] !== undefined;

/**
 * The kind of VirtualService rule that routes this server's traffic. TLS passthrough can be routed
 * only by server name.
 */
function rulesFor({ port: { protocol }, tls }: GatewayServerSpec): (typeof RULES)[number] {
  if (isHttpProtocol(protocol)) return "http";
  if (!isTlsProtocol(protocol)) return "tcp";
  if ((tls?.mode ?? "PASSTHROUGH").endsWith("PASSTHROUGH")) return "tls";
  return isHttps(protocol) ? "http" : "tcp";
}

/** The hosts of the Gateway's servers that VirtualServices in this namespace may route. */
const hostsFor = (namespace: string, { metadata, spec }: ResourceDocument): string[] =>
  (spec as GatewaySpec).servers.flatMap(({ hosts }) =>
    hosts.map(readServerHost).flatMap(({ host, namespace: only }) => {
      const owner = only === "." ? metadata.namespace : only;
      return owner === undefined || owner === namespace ? host : [];
    }),
  );

const isOffered = (host: string, namespace: string, offered: readonly string[]): boolean =>
  (host.includes(".")
    ? [host]
    : [host, meshHost(host, namespace), kubernetesHost(meshHost(host, namespace))]
  ).some((name) =>
    offered.some((one) => one === name || wildcardMatches(one, name) || wildcardMatches(name, one)),
  );

/**
 * Warns about a Gateway API Gateway that no host serves. By default any gateway workload serves it,
 * unless labels restrict that.
 */
export function lintListeners(
  document: ResourceDocument,
  workloads: readonly ResourceDocument[],
): Problem[] {
  if (kindOf(document) !== "KubernetesGateway") return [];
  const gateways = workloads
    .filter(({ spec }) => (spec as WorkloadSpec).process?.agent === true)
    .map(({ metadata, spec }) => ({ labels: {}, ...metadata, spec: spec as WorkloadSpec }));
  const { metadata } = document;
  const spec = withServers({ ...metadata, spec: readKubernetesGateway(document) }, gateways);
  if (gateways.some((gateway) => serves(gateway, { ...metadata, spec }))) return [];
  const isLost = gateways.length > 0 && spec.servers?.length === 0;
  const reason = `is served by no host: ${isLost ? NO_SERVICE : gateways.length === 0 ? NO_GATEWAY_WORKLOAD : OTHER_LABELS}`;
  const path = isLost ? "spec.addresses" : "spec.listeners";
  return [{ document: titleOf(document), path, reason, severity: "warning" }];
}

const NO_GATEWAY_WORKLOAD = "no Workload has `process: {agent: true}`";
const NO_SERVICE =
  "no Workload with `process: {agent: true}` has such a service: list it in its `services`";
const OTHER_LABELS = "the labels of the Workloads with `process: {agent: true}` exclude it";
