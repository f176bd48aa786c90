// Finds the ports of ServiceEntries on which the mesh may encrypt a client's plaintext. They must not
// pass through once the entry is deleted. Pure. The result may be too wide but never too narrow: it
// ignores namespaces, selectors and the precedence of rules.

import { isKindWith, kindOf } from "#agent/api/kinds.ts";
import type { ServiceEntrySpec } from "#agent/api/networking/service-entry.ts";
import { readDestinationRule, readServiceEntry, readVirtualService } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { addTo } from "#agent/base/add-to.ts";
import { textsIn, valuesAt } from "#agent/policy/json-search.ts";
import { coversHost, HostResolver } from "#agent/policy/match/hosts.ts";
import { canonicalHost, type Draft } from "./draft.ts";

/** A host with more is left out, so that all released addresses fit into one config unit. */
const PORTS_MAX = 32;

type MayEncrypt = (host: string, port: ServiceEntrySpec["ports"][number]) => boolean;

/** Returns sorted ports for each ServiceEntry's host that real DNS may know. */
export function findEncryptedPorts(
  resources: readonly ResourceDocument[],
  drafts: ReadonlyMap<string, Draft>,
): ReadonlyMap<string, readonly number[]> {
  const entries = resources.filter(({ kind }) => kind === "ServiceEntry");
  if (entries.length === 0) return new Map();
  const rules = indexRules(resources);
  const wildcards = [...rules.keys()].filter((pattern) => pattern.startsWith("*"));
  const services = [...drafts.values()];
  const resolver = new HostResolver(services);
  const found = new Map<string, number[]>();
  for (const entry of entries) {
    const { name, namespace } = entry.metadata;
    const { hosts, ports, endpoints = [], workloadSelector } = readServiceEntry(entry);
    const named = endpoints.flatMap(
      ({ address }) =>
        services[resolver.find(address, namespace) ?? resolver.find(address, "default") ?? -1] ??
        [],
    );
    for (const host of hosts.map(canonicalHost)) {
      const hasWorkloads = workloadSelector !== undefined || named.some((to) => to.host !== host);
      const keys = [host, name, ...wildcards.filter((pattern) => coversHost(pattern, host))];
      const applying = keys.flatMap((key) => rules.get(key) ?? []);
      const encrypted = ports
        .filter((port) => hasWorkloads || applying.some((may) => may(host, port)))
        .map(({ number }) => number);
      found.set(
        host,
        [...new Set([...(found.get(host) ?? []), ...encrypted])].sort((a, b) => a - b),
      );
    }
  }
  return new Map(
    [...found].filter(([host, { length }]) => !host.endsWith(".mesh") && length <= PORTS_MAX),
  );
}

/** The hosts, wildcards or names of ServiceEntries for which findEncryptedPorts() reads the document. */
export const encryptedHostsOf = (document: ResourceDocument): string[] =>
  textsIn(readRule(document)?.[0]).map(canonicalHost);

/** By host, wildcard or the name of a ServiceEntry. */
function indexRules(resources: readonly ResourceDocument[]): Map<string, MayEncrypt[]> {
  const rules = new Map<string, MayEncrypt[]>();
  for (const document of resources) {
    const [hosts, rule] = readRule(document) ?? [];
    if (rule) for (const host of textsIn(hosts)) addTo(rules, canonicalHost(host), rule);
  }
  return rules;
}

function readRule(document: ResourceDocument): [hosts: unknown, MayEncrypt] | undefined {
  const kind = kindOf(document);
  const at = (parent: string, field: string) =>
    valuesAt(valuesAt(document.spec, [parent]), [field]);
  if (kind === "DestinationRule")
    return [readDestinationRule(document).host, originatesTls(document)];
  if (isKindWith(kind, "appliesTo", "parentRefs"))
    return [at("parentRefs", "name"), leadsElsewhere(at("backendRefs", "name"))];
  if (kind !== "VirtualService") return undefined;
  const { hosts, gateways = [] } = readVirtualService(document);
  if (gateways.length > 0 && !textsIn(valuesAt(document.spec, ["gateways"])).includes("mesh"))
    return undefined;
  return [
    hosts,
    at("delegate", "name").length > 0 ? () => true : leadsElsewhere(at("destination", "host")),
  ];
}

/** A route can lead from a plain port to one with TLS, so a rule for any port counts for those. */
function originatesTls(rule: ResourceDocument): MayEncrypt {
  const { trafficPolicy, subsets = [] } = readDestinationRule(rule);
  const ports = [trafficPolicy, ...subsets.map((subset) => subset.trafficPolicy)]
    .flatMap((policy) => [
      { tls: policy?.tls, port: undefined },
      ...(policy?.portLevelSettings ?? []),
    ])
    .filter(({ tls }) => (tls?.mode ?? "DISABLE") !== "DISABLE")
    .map(({ port }) => port?.number);
  return (_, { number, protocol = "" }) =>
    /^(?:TLS|HTTPS)$/i.test(protocol)
      ? ports.includes(number) || ports.includes(undefined)
      : ports.length > 0;
}

/** Another service, such as an egress gateway, may be called with TLS. */
function leadsElsewhere(destinations: unknown): MayEncrypt {
  const hosts = [...new Set(textsIn(destinations).map(canonicalHost))];
  return (host) => hosts.some((destination) => destination !== host);
}
