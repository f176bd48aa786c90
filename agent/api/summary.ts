// Summarises a resource in one line, for tables.

import type { ListenersSpec } from "./gateway-api/gateway-api.ts";
import type { RolloutSpec } from "./ironmesh/rollout.ts";
import {
  isKind,
  kindOf,
  readAuthorizationPolicy,
  readBackendTlsPolicy,
  readConcurrencyLimit,
  readDestinationRule,
  readGateway,
  readGatewayClass,
  readGrpcRoute,
  readHttpRoute,
  readKubernetesGateway,
  readListenerSet,
  readMeshConfig,
  readPeerAuthentication,
  readProxyConfig,
  readRateLimit,
  readReferenceGrant,
  readRequestAuthentication,
  readRollout,
  readServiceEntry,
  readSidecar,
  readTaskWorkload,
  readTcpRoute,
  readTelemetry,
  readTlsRoute,
  readUdpRoute,
  readVirtualService,
  readWorkload,
  readWorkloadEntry,
  readWorkloadGroup,
} from "./resource.ts";
import type { ResourceDocument } from "./schema/document.ts";
import type { AuthorizationPolicySpec } from "./security/security.ts";

export function summaryOf(doc: ResourceDocument): string {
  const kind = kindOf(doc);
  if (!isKind(kind)) return "";
  switch (kind) {
    case "VirtualService": {
      const { hosts = [], http = [], tcp = [] } = readVirtualService(doc);
      return `${hosts.join(", ")}: ${count(http.length + tcp.length, "rule")}`;
    }
    case "DestinationRule": {
      const { host, subsets = [] } = readDestinationRule(doc);
      return `${host}${subsets.length > 0 ? `: subsets ${subsets.map((s) => s.name).join(", ")}` : ""}`;
    }
    case "Gateway": {
      const { selector, servers } = readGateway(doc);
      const ports = servers.map(({ port, hosts }) => `${port.number} for ${hosts.join(", ")}`);
      return `${ports.join("; ")} at ${selected(selector)}`;
    }
    case "ServiceEntry": {
      const { hosts, ports, resolution } = readServiceEntry(doc);
      return `${hosts.join(", ")}: ${ports.map((p) => p.number).join(", ")} (${resolution ?? "NONE"})`;
    }
    case "WorkloadEntry":
      return readWorkloadEntry(doc).address;
    case "WorkloadGroup":
      return `hosts with the service account ${readWorkloadGroup(doc).template.serviceAccount ?? "default"}`;
    case "Sidecar": {
      const { workloadSelector, egress = [] } = readSidecar(doc);
      const seen = egress.flatMap(({ hosts }) => hosts).join(", ") || "all exported services";
      return `${selected(workloadSelector?.labels)} see ${seen}`;
    }
    case "ProxyConfig": {
      const { selector, concurrency } = readProxyConfig(doc);
      return `${concurrency ? count(concurrency, "thread") : "a thread a core"} for ${selected(selector?.matchLabels)}`;
    }
    case "Telemetry": {
      const { selector, ...signals } = readTelemetry(doc);
      return `${Object.keys(signals).join(", ") || "nothing"} for ${selected(selector?.matchLabels)}`;
    }
    case "PeerAuthentication": {
      const { selector, mtls } = readPeerAuthentication(doc);
      return `${mtls?.mode ?? "UNSET"} for ${selected(selector?.matchLabels)}`;
    }
    case "RequestAuthentication": {
      const { jwtRules = [], ...policy } = readRequestAuthentication(doc);
      const issuers = jwtRules.map(({ issuer = "any issuer" }) => issuer);
      return `tokens of ${issuers.join(", ") || "no issuer"} for ${targetsText(policy)}`;
    }
    case "AuthorizationPolicy": {
      const { action = "ALLOW", rules = [], ...policy } = readAuthorizationPolicy(doc);
      return `${action} for ${targetsText(policy)}: ${count(rules.length, "rule")}`;
    }
    case "RateLimit": {
      const { selector, limits } = readRateLimit(doc);
      const rates = limits.map(({ requests, per = "1s" }) => `${requests}/${per}`);
      return `${rates.join(", ")} for ${selected(selector?.matchLabels)}`;
    }
    case "ConcurrencyLimit": {
      const { selector, maxRequests = "as many as measured" } = readConcurrencyLimit(doc);
      return `${maxRequests} at once for ${selected(selector?.matchLabels)}`;
    }
    case "Rollout": {
      const { from, to } = readRollout(doc);
      const { phase, weight } = doc.status ?? { phase: "new", weight: 0 };
      return `${versionText(from)} to ${versionText(to)}: ${weight} %, ${phase}`;
    }
    case "MeshConfig":
      return Object.keys(readMeshConfig(doc)).join(", ");
    case "Workload": {
      const { serviceAccount, services = [] } = readWorkload(doc);
      const ports = services.flatMap((s) => s.ports.map((p) => `${s.name}:${p.port}`));
      return `${serviceAccount} on ${hostsText(doc)}${ports.length > 0 ? `: ${ports.join(", ")}` : ""}`;
    }
    case "TaskWorkload": {
      const { source, mesos, nomad, serviceAccount } = readTaskWorkload(doc);
      return `${serviceAccount} for ${Object.values({ ...mesos, ...nomad }).join(" ")} of ${source}`;
    }
    case "KubernetesGateway":
      return ofListeners(readKubernetesGateway(doc).listeners);
    case "GatewayClass":
      return readGatewayClass(doc).controllerName;
    case "HTTPRoute":
      return ofRoute(readHttpRoute(doc));
    case "GRPCRoute":
      return ofRoute(readGrpcRoute(doc));
    case "TCPRoute":
      return ofRoute(readTcpRoute(doc));
    case "TLSRoute":
      return ofRoute(readTlsRoute(doc));
    case "UDPRoute":
      return ofRoute(readUdpRoute(doc));
    case "ListenerSet": {
      const { listeners, parentRef } = readListenerSet(doc);
      return `${ofListeners(listeners)} at ${parentRef.name}`;
    }
    case "BackendTLSPolicy": {
      const { targetRefs, validation } = readBackendTlsPolicy(doc);
      return `${targetRefs.map(({ name }) => name).join(", ")} as ${validation.hostname}`;
    }
    case "ReferenceGrant": {
      const { from, to } = readReferenceGrant(doc);
      const theirs = from.map(({ kind: one, namespace }) => `${one}s of ${namespace}`);
      return `${theirs.join(", ")} to ${to.map(({ kind: one, name = "all" }) => `${one} ${name}`).join(", ")}`;
    }
  }
}

export const versionText = ({ host, subset }: RolloutSpec["from"]): string =>
  subset === undefined ? host : `${host} ${subset}`;

const ofListeners = (listeners: ListenersSpec["listeners"]): string =>
  listeners.map(({ port, hostname = "*" }) => `${port} for ${hostname}`).join("; ");

const ofRoute = ({
  hostnames = ["*"],
  rules = [{}],
}: {
  readonly hostnames?: readonly string[] | undefined;
  readonly rules?: readonly unknown[] | undefined;
}): string => `${hostnames.join(", ")}: ${count(rules.length, "rule")}`;

export const labelsText = (labels: { readonly [name: string]: string } = {}): string =>
  Object.entries(labels)
    .map((pair) => pair.join("="))
    .sort()
    .join(" ") || "-";

/** A policy selects its workloads by targetRefs or by a selector. */
const targetsText = ({
  selector,
  targetRefs,
}: Pick<AuthorizationPolicySpec, "selector" | "targetRefs">): string =>
  targetRefs?.map(({ kind, name }) => `${kind} ${name}`).join(", ") ??
  selected(selector?.matchLabels);

const count = (n: number, word: string): string => `${n} ${word}${n === 1 ? "" : "s"}`;
const selected = (labels: Record<string, string> | undefined): string =>
  Object.entries(labels ?? {})
    .map(([name, value]) => `${name}=${value}`)
    .join(",") || "all workloads";

function hostsText(workload: ResourceDocument): string {
  const { hosts, hostSelector } = readWorkload(workload);
  const selected = hostSelector && `hosts with ${labelsText(hostSelector.matchLabels)}`;
  return [...hosts, ...(selected ? [selected] : [])].join(", ");
}
