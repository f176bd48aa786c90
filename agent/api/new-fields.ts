// The kinds, fields and values that this release accepts and the previous one does not. A resource
// that uses one needs this release on its agents, and on every config server.
import { isKind, kindOf } from "./kinds.ts";
import { isMapping, type ResourceDocument } from "./schema/document.ts";

/**
 * Each entry is `KIND`, `KIND@VERSION`, `KIND.FIELD.FIELD` or `KIND.FIELD=VALUE`, at any depth. A list's items share
 * its path, and `*` stands for the keys of a map. A test of the formats fails if an entry is missing.
 * The list becomes empty again after each release.
 */
export const NEW_FIELDS: readonly string[] = [
  "PolicyTest.cases.assume",
  "Delegation",
  "HealthCheck.probe.httpGet.expectedStatuses",
  "Workload.probe.httpGet.expectedStatuses",
  "Workload.services.probe.httpGet.expectedStatuses",
  "WorkloadGroup.probe.httpGet.expectedStatuses",
  "RequestAuthentication.jwtRules.presence",
  "HTTPRoute.rules.filters.externalAuth",
  "HTTPRoute.rules.filters.type=ExternalAuth",
  "UDPRoute@v1",
  "TrustDomain",
  "Gateway.servers.tls.alpnProtocols",
  "Sidecar.ingress.tls.alpnProtocols",
  "DestinationRule.trafficPolicy.portLevelSettings.retryBudget",
  "DestinationRule.subsets.trafficPolicy.portLevelSettings.retryBudget",
];

/** The paths, such as `spec.http[0].timeout`, at which the document uses an entry. */
export function newFieldsIn(document: ResourceDocument, entries = NEW_FIELDS): string[] {
  return entries.flatMap((entry) => {
    if (entry === `${kindOf(document)}@${document.apiVersion.split("/").at(-1)}`)
      return "apiVersion";
    const [path = "", word] = entry.split("=", 2);
    const [kind = "", ...names] = path.split(".");
    if (!isKind(kind) || kind !== kindOf(document)) return [];
    return names.length === 0 ? ["kind"] : findPaths(document.spec, "spec", names, word);
  });
}

function findPaths(
  value: unknown,
  path: string,
  names: readonly string[],
  word: string | undefined,
): string[] {
  const [name, ...rest] = names;
  if (name === undefined && word === undefined) return value === undefined ? [] : [path];
  if (Array.isArray(value))
    return value.flatMap((item, i) => findPaths(item, `${path}[${i}]`, names, word));
  if (name === undefined) return value === word ? [path] : [];
  if (!isMapping(value)) return [];
  if (name !== "*") return findPaths(value[name], `${path}.${name}`, rest, word);
  return Object.entries(value).flatMap(([key, inner]) =>
    findPaths(inner, `${path}[${JSON.stringify(key)}]`, rest, word),
  );
}

/** True if `field` is an entry, or lies inside one. Both have the syntax of NEW_FIELDS. */
export const isNewField = (field: string, entries = NEW_FIELDS): boolean =>
  entries.some((entry) => field.startsWith(entry) && /^$|^[.=]/.test(field.slice(entry.length)));
