// Checks the services and EXTENSION_CONFIGs that plug-ins need. They fail without them.

import { IMPORT_ADVICE, readPatches } from "#agent/api/extensions/envoy-patches.ts";
import { pluginCodesOf } from "#agent/api/extensions/plugin-resources.ts";
import { pathText } from "#agent/api/parse-resource.ts";
import { specOf, titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { parseIstioCluster } from "#agent/contracts/mesh/istio-cluster.ts";
import { portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import { wildcardMatches } from "#agent/policy/match/hosts.ts";
import { resolverOf } from "#registry/model/document-index.ts";
import type { Candidate } from "./compile-hosts.ts";

const patchesOf = (document: ResourceDocument) =>
  document.kind === "EnvoyFilter"
    ? readPatches(specOf(document, "EnvoyFilter").configPatches).patches
    : [];

/** Returns one problem for each patch whose target is missing. Other kinds have none. */
export function missingPatchTargets(
  document: ResourceDocument,
  candidate: Candidate,
  severity: Problem["severity"],
): Problem[] {
  return patchesOf(document).flatMap((patch, i) => {
    const place = { document: titleOf(document), path: `spec.configPatches[${i}]`, severity };
    if (patch.is === "cluster" && !hasService(patch, document.metadata.namespace, candidate))
      return {
        ...place,
        reason: `${undeclared(`${patch.host}:${patch.port}`)}. For an external host, ${IMPORT_ADVICE}`,
      };
    if (patch.is === "filter" && !patch.code && !hasExtension(patch.name, document, candidate))
      return {
        ...place,
        reason: `needs the EXTENSION_CONFIG \`${patch.name}\` for the same workloads, or requests fail: apply its EnvoyFilter too. If that is rejected, ${IMPORT_ADVICE}`,
      };
    return processorClustersOf(patch).flatMap((cluster) => {
      const reason = checkProcessorCluster(cluster, document, candidate);
      return reason === undefined ? [] : { ...place, reason };
    });
  });
}

/** A whole cluster name in quotes. Lua's `..` after it would extend the name. */
const QUOTED_CLUSTER = /(?<=["'])outbound\|\d{1,5}\|\|[\w.-]{1,253}(?=["'](?!\s*\.\.))/g;
const CHECKED_CLUSTERS_MAX = 20;

/** Warns about each cluster without a service that a script or a module's configuration names. */
export function missingCallTargets(document: ResourceDocument, candidate: Candidate): Problem[] {
  return pluginCodesOf(document).flatMap((code) => {
    if (code.is === "ext_proc") return [];
    const names = new Set(
      (code.is === "lua" ? code.source : code.configuration).match(QUOTED_CLUSTER),
    );
    return [...names].slice(0, CHECKED_CLUSTERS_MAX).flatMap((name) => {
      const target = parseIstioCluster(name);
      if (!target || hasService(target, document.metadata.namespace, candidate)) return [];
      return {
        document: titleOf(document),
        path: code.is === "lua" ? pathText(["spec", ...code.path]) : "spec",
        severity: "warning",
        reason: undeclared(`${target.host}:${target.port}`),
      };
    });
  });
}

const undeclared = (address: string): string =>
  `names ${address}, which no service declares, so calls to it fail: declare that port in a Workload or a ServiceEntry`;

function processorClustersOf(patch: ReturnType<typeof patchesOf>[number]): string[] {
  if (patch.is === "route")
    return [...patch.overrides.values()].flatMap(({ settings }) => settings.service?.cluster ?? []);
  return "code" in patch && patch.code?.is === "ext_proc"
    ? [patch.code.settings.service.cluster]
    : [];
}

function checkProcessorCluster(
  name: string,
  filter: ResourceDocument,
  candidate: Candidate,
): string | undefined {
  const added = candidate.state.resources
    .filter(
      ({ document }) => document.kind === "EnvoyFilter" && canShareWorkloads(filter, document),
    )
    .flatMap(({ document }) => patchesOf(document).filter((patch) => patch.is === "cluster"));
  const target = added.find((cluster) => cluster.name === name) ?? parseIstioCluster(name);
  if (target === undefined)
    return `names the unknown cluster \`${name}\`: add it in a CLUSTER patch, or write outbound|PORT||HOST`;
  if (hasService(target, filter.metadata.namespace, candidate, true)) return undefined;
  return `calls the processor ${target.host}:${target.port}, which is no gRPC port of a service: declare it with the protocol GRPC in a Workload or a ServiceEntry`;
}

function hasService(
  { host, port }: { readonly host: string; readonly port: number },
  namespace: string,
  { catalog: { services } }: Candidate,
  isGrpc = false,
): boolean {
  const hosts = resolverOf(services);
  return services.some((service) => {
    const declared = service.ports.find((other) => other.port === port);
    if (declared === undefined) return false;
    if (isGrpc && !portProtocol(declared.protocol, declared.name, port).wireProtocol) return false;
    // A short name is in the namespace of the workload that runs the plug-in.
    const callers = namespace === ROOT_NAMESPACE ? [namespace, service.namespace] : [namespace];
    return callers
      .map((caller) => hosts.resolveAddress(host, caller))
      .some((resolved) => service.host === resolved || wildcardMatches(service.host, resolved));
  });
}

const hasExtension = (name: string, filter: ResourceDocument, { state }: Candidate): boolean =>
  state.resources.some(
    ({ document }) =>
      patchesOf(document).some((patch) => patch.is === "extension" && patch.name === name) &&
      canShareWorkloads(filter, document),
  );

function canShareWorkloads(...filters: [ResourceDocument, ResourceDocument]): boolean {
  const namespaces = new Set(filters.map(({ metadata }) => metadata.namespace));
  const [first = {}, second = {}] = filters.map(
    (filter) => specOf(filter, "EnvoyFilter").workloadSelector?.labels,
  );
  return (
    (namespaces.size === 1 || namespaces.has(ROOT_NAMESPACE)) &&
    Object.entries(first).every(([label, value]) => (second[label] ?? value) === value)
  );
}
