// Summarises a resource in one line, for tables. A kind without a case lists the fields that it sets.

import { pluginCodesOf } from "./extensions/plugin-resources.ts";
import type { ListenersSpec } from "./gateway-api/gateway-api.ts";
import type { RolloutSpec } from "./ironmesh/rollout.ts";
import { isKind, kindOf } from "./kinds.ts";
import { specOf, targetingOf } from "./resource.ts";
import type { ResourceDocument } from "./schema/document.ts";
import type { AuthorizationPolicySpec } from "./security/security.ts";

export function summaryOf(doc: ResourceDocument): string {
  const kind = kindOf(doc);
  if (!isKind(kind)) return "";
  switch (kind) {
    case "VirtualService": {
      const { hosts = [], http = [], tcp = [] } = specOf(doc, "VirtualService");
      return `${hosts.join(", ")}: ${count(http.length + tcp.length, "rule")}`;
    }
    case "DestinationRule": {
      const { host, subsets = [] } = specOf(doc, "DestinationRule");
      return `${host}${subsets.length > 0 ? `: subsets ${subsets.map((s) => s.name).join(", ")}` : ""}`;
    }
    case "Gateway": {
      const { selector, servers } = specOf(doc, "Gateway");
      const ports = servers.map(({ port, hosts }) => `${port.number} for ${hosts.join(", ")}`);
      return `${ports.join("; ")} at ${selected(selector)}`;
    }
    case "ServiceEntry": {
      const { hosts, ports, resolution } = specOf(doc, "ServiceEntry");
      return `${hosts.join(", ")}: ${ports.map((p) => p.number).join(", ")} (${resolution ?? "NONE"})`;
    }
    case "WorkloadEntry":
      return specOf(doc, "WorkloadEntry").address;
    case "WorkloadGroup":
      return `hosts with the service account ${specOf(doc, "WorkloadGroup").template.serviceAccount ?? "default"}`;
    case "Sidecar": {
      const { workloadSelector, egress = [] } = specOf(doc, "Sidecar");
      const seen = egress.flatMap(({ hosts }) => hosts).join(", ") || "all exported services";
      return `${selected(workloadSelector?.labels)} see ${seen}`;
    }
    case "ProxyConfig": {
      const { selector, concurrency } = specOf(doc, "ProxyConfig");
      return `${concurrency ? count(concurrency, "thread") : "a thread a core"} for ${selected(selector?.matchLabels)}`;
    }
    case "Telemetry": {
      const { selector, targetRefs, ...signals } = specOf(doc, "Telemetry");
      return `${Object.keys(signals).join(", ") || "nothing"} for ${targetsText({ selector, targetRefs })}`;
    }
    case "PeerAuthentication": {
      const { selector, mtls } = specOf(doc, "PeerAuthentication");
      return `${mtls?.mode ?? "UNSET"} for ${selected(selector?.matchLabels)}`;
    }
    case "RequestAuthentication": {
      const { jwtRules = [], ...policy } = specOf(doc, "RequestAuthentication");
      const issuers = jwtRules.map(({ issuer = "any issuer" }) => issuer);
      return `tokens of ${issuers.join(", ") || "no issuer"} for ${targetsText(policy)}`;
    }
    case "AuthorizationPolicy": {
      const { action = "ALLOW", rules = [], ...policy } = specOf(doc, "AuthorizationPolicy");
      return `${action} for ${targetsText(policy)}: ${count(rules.length, "rule")}`;
    }
    case "RateLimit":
      return rateLimitText(doc);
    case "ConcurrencyLimit": {
      const { selector, maxRequests = "as many as measured" } = specOf(doc, "ConcurrencyLimit");
      return `${maxRequests} at once for ${selected(selector?.matchLabels)}`;
    }
    case "TrafficExtension":
    case "WasmPlugin":
    case "EnvoyFilter":
      return `${count(pluginCodesOf(doc).length, "plug-in")} for ${targetsText(targetingOf(doc))}`;
    case "Rollout": {
      const { from, to } = specOf(doc, "Rollout");
      const { phase, weight } = doc.status ?? { phase: "new", weight: 0 };
      return `${versionText(from)} to ${versionText(to)}: ${weight} %, ${phase}`;
    }
    case "Workload": {
      const { serviceAccount, services = [] } = specOf(doc, "Workload");
      const ports = services.flatMap((s) => s.ports.map((p) => `${s.name}:${p.port}`));
      return `${serviceAccount} on ${hostsText(doc)}${ports.length > 0 ? `: ${ports.join(", ")}` : ""}`;
    }
    case "TaskWorkload": {
      const { source, mesos, nomad, serviceAccount } = specOf(doc, "TaskWorkload");
      return `${serviceAccount} for ${Object.values({ ...mesos, ...nomad }).join(" ")} of ${source}`;
    }
    case "KubernetesGateway":
      return ofListeners(specOf(doc, "KubernetesGateway").listeners);
    case "GatewayClass":
      return specOf(doc, "GatewayClass").controllerName;
    case "Namespace":
      return labelsText(doc.metadata.labels);
    case "HTTPRoute":
      return ofRoute(specOf(doc, "HTTPRoute"));
    case "GRPCRoute":
      return ofRoute(specOf(doc, "GRPCRoute"));
    case "TCPRoute":
      return ofRoute(specOf(doc, "TCPRoute"));
    case "TLSRoute":
      return ofRoute(specOf(doc, "TLSRoute"));
    case "UDPRoute":
      return ofRoute(specOf(doc, "UDPRoute"));
    case "ListenerSet": {
      const { listeners, parentRef } = specOf(doc, "ListenerSet");
      return `${ofListeners(listeners)} at ${parentRef.name}`;
    }
    case "BackendTLSPolicy": {
      const { targetRefs, validation } = specOf(doc, "BackendTLSPolicy");
      return `${targetRefs.map(({ name }) => name).join(", ")} as ${validation.hostname}`;
    }
    case "ReferenceGrant": {
      const { from, to } = specOf(doc, "ReferenceGrant");
      const theirs = from.map(({ kind: one, namespace }) => `${one}s of ${namespace}`);
      return `${theirs.join(", ")} to ${to.map(({ kind: one, name = "all" }) => `${one} ${name}`).join(", ")}`;
    }
    default:
      return Object.keys(specOf(doc, kind)).join(", ");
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
  const { hosts, hostSelector } = specOf(workload, "Workload");
  const selected = hostSelector && `hosts with ${labelsText(hostSelector.matchLabels)}`;
  return [...hosts, ...(selected ? [selected] : [])].join(", ");
}

function rateLimitText(doc: ResourceDocument): string {
  const { selector, limits = [], external } = specOf(doc, "RateLimit");
  const rates = limits.map(({ requests, per = "1s" }) => `${requests}/${per}`);
  if (external !== undefined) rates.push(`limits of ${external.provider.name}`);
  return `${rates.join(", ")} for ${selected(selector?.matchLabels)}`;
}
