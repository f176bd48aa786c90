// Summarises a resource in one line, for tables. A kind needs no row: the default lists its fields.

import { pluginCodesOf } from "./extensions/plugin-resources.ts";
import type { ListenersSpec } from "./gateway-api/gateway-api.ts";
import type { RolloutSpec } from "./ironmesh/rollout.ts";
import { isKind, KINDS, type Kind, kindOf } from "./kinds.ts";
import { specOf, targetingOf } from "./resource.ts";
import type { ResourceDocument } from "./schema/document.ts";
import { rolloutStatusOf, trustDomainStatusOf } from "./schema/document.ts";
import type { AuthorizationPolicySpec } from "./security/security.ts";

export function summaryOf(doc: ResourceDocument): string {
  const kind = kindOf(doc);
  return isKind(kind) ? summarize(kind, doc) : "";
}

function summarize<K extends Kind>(kind: K, doc: ResourceDocument): string {
  const spec = specOf(doc, kind);
  const summary = SUMMARIES[kind]?.(spec, doc);
  if (summary !== undefined) return summary;
  if (KINDS[kind].appliesTo !== "workloads") return Object.keys(spec).join(", ");
  const settings = Object.entries(spec).filter(([name]) => !TARGET_FIELDS.includes(name));
  return `${settings.map(settingText).join(", ") || "defaults"} for ${targetsText(targetingOf(doc))}`;
}

const TARGET_FIELDS = ["selector", "targetRefs"];

function settingText([name, value]: [string, unknown]): string {
  if (Array.isArray(value))
    return name.endsWith("s") ? count(value.length, name.slice(0, -1)) : name;
  return typeof value === "object" || value === true ? name : `${name} ${value}`;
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

const pluginsText = (_: unknown, doc: ResourceDocument): string =>
  `${count(pluginCodesOf(doc).length, "plug-in")} for ${targetsText(targetingOf(doc))}`;

const SUMMARIES: {
  readonly [K in Kind]?: (spec: ReturnType<typeof specOf<K>>, doc: ResourceDocument) => string;
} = {
  VirtualService: ({ hosts = [], http = [], tcp = [] }) =>
    `${hosts.join(", ")}: ${count(http.length + tcp.length, "rule")}`,
  DestinationRule: ({ host, subsets = [] }) =>
    `${host}${subsets.length > 0 ? `: subsets ${subsets.map((s) => s.name).join(", ")}` : ""}`,
  Gateway: ({ selector, servers }) => {
    const ports = servers.map(({ port, hosts }) => `${port.number} for ${hosts.join(", ")}`);
    return `${ports.join("; ")} at ${selected(selector)}`;
  },
  ServiceEntry: ({ hosts, ports, resolution }) =>
    `${hosts.join(", ")}: ${ports.map((p) => p.number).join(", ")} (${resolution ?? "NONE"})`,
  WorkloadEntry: (spec) => spec.address,
  WorkloadGroup: (spec) =>
    `hosts with the service account ${spec.template.serviceAccount ?? "default"}`,
  Sidecar: ({ workloadSelector, egress = [] }) => {
    const seen = egress.flatMap(({ hosts }) => hosts).join(", ") || "all exported services";
    return `${selected(workloadSelector?.labels)} see ${seen}`;
  },
  ProxyConfig: ({ selector, concurrency }) =>
    `${concurrency ? count(concurrency, "thread") : "a thread a core"} for ${selected(selector?.matchLabels)}`,
  Telemetry: ({ selector, targetRefs, ...signals }) =>
    `${Object.keys(signals).join(", ") || "nothing"} for ${targetsText({ selector, targetRefs })}`,
  PeerAuthentication: ({ selector, mtls }) =>
    `${mtls?.mode ?? "UNSET"} for ${selected(selector?.matchLabels)}`,
  RequestAuthentication: ({ jwtRules = [], ...policy }) => {
    const issuers = jwtRules.map(({ issuer = "any issuer" }) => issuer);
    return `tokens of ${issuers.join(", ") || "no issuer"} for ${targetsText(policy)}`;
  },
  OIDCAuthentication: (policy) => `login at ${policy.issuer} for ${targetsText(policy)}`,
  AuthorizationPolicy: ({ action = "ALLOW", rules = [], ...policy }) =>
    `${action} for ${targetsText(policy)}: ${count(rules.length, "rule")}`,
  RateLimit: (_, doc) => rateLimitText(doc),
  TrafficExtension: pluginsText,
  WasmPlugin: pluginsText,
  EnvoyFilter: pluginsText,
  Rollout: ({ from, to }, doc) => {
    const { phase, weight } = rolloutStatusOf(doc) ?? { phase: "new", weight: 0 };
    return `${versionText(from)} to ${versionText(to)}: ${weight} %, ${phase}`;
  },
  TrustDomain: ({ servers, bundleEndpoint, exports = [] }, doc) => {
    const imports = trustDomainStatusOf(doc)?.imported?.services.length ?? 0;
    return `${servers?.join(", ") ?? bundleEndpoint?.url}: ${count(exports.length, "export")}, ${count(imports, "import")}`;
  },
  Workload: ({ serviceAccount, services = [] }, doc) => {
    const ports = services.flatMap((s) => s.ports.map((p) => `${s.name}:${p.port}`));
    return `${serviceAccount} on ${hostsText(doc)}${ports.length > 0 ? `: ${ports.join(", ")}` : ""}`;
  },
  TaskWorkload: ({ source, mesos, nomad, serviceAccount }) =>
    `${serviceAccount} for ${Object.values({ ...mesos, ...nomad }).join(" ")} of ${source}`,
  KubernetesGateway: (spec) => ofListeners(spec.listeners),
  GatewayClass: (spec) => spec.controllerName,
  Namespace: (_, doc) => labelsText(doc.metadata.labels),
  HTTPRoute: ofRoute,
  GRPCRoute: ofRoute,
  TCPRoute: ofRoute,
  TLSRoute: ofRoute,
  UDPRoute: ofRoute,
  ListenerSet: ({ listeners, parentRef }) => `${ofListeners(listeners)} at ${parentRef.name}`,
  BackendTLSPolicy: ({ targetRefs, validation }) =>
    `${targetRefs.map(({ name }) => name).join(", ")} as ${validation.hostname}`,
  ReferenceGrant: ({ from, to }) => {
    const theirs = from.map(({ kind, namespace }) => `${kind}s of ${namespace}`);
    return `${theirs.join(", ")} to ${to.map(({ kind, name = "all" }) => `${kind} ${name}`).join(", ")}`;
  },
};
