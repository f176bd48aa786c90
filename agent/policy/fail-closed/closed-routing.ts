// Fail-closed forms of routing resources. Routes are not access control, which the destination's
// policies provide. Still, an unknown part must not send a request to a new destination, or in
// plaintext.

import type { HttpRouteSpec } from "#agent/api/gateway-api/http-route.ts";
import { isMapping, type Mapping, type ResourceDocument } from "#agent/api/schema/document.ts";
import type { DocumentReader, FieldPath } from "./document-reader.ts";

/**
 * Conditions that never match: an empty method, an invalid namespace, and an empty list of server
 * names.
 */
const NEVER_MATCH = {
  // A namespace condition would not work here, because clients to which no route can apply reach
  // the service directly.
  http: { method: { exact: "" } },
  tcp: { sourceNamespace: "-" },
  tls: { sniHosts: [] },
};
type Protocol = keyof typeof NEVER_MATCH;

/**
 * True if the agent would misapply the rule: it has an unsupported `exportTo`, or it is a delegate.
 */
function isForOthers(
  spec: unknown,
  known: Mapping,
  reader: DocumentReader,
  path: FieldPath,
): boolean {
  if (has(spec, "exportTo") && known["exportTo"] === undefined) return true;
  if (has(spec, "hosts") || path.in("http").field?.fields.has("delegate") === true) return false;
  reader.note(path.in("hosts"));
  return true;
}

/**
 * Returns undefined if the rule applies nowhere on this agent. A match with an unknown clause
 * matches nothing if its route forwards, and matches more if its route responds locally.
 */
export function closedVirtualService(
  spec: unknown,
  reader: DocumentReader,
  path: FieldPath,
): unknown {
  const known = reader.read(spec, path);
  if (isForOthers(spec, known, reader, path)) return undefined;
  const lists = (["http", "tcp", "tls"] as const).flatMap((protocol) => {
    if (known[protocol] === undefined) return [];
    const at = path.in(protocol);
    const routes = Array.isArray(known[protocol]) ? known[protocol] : [undefined];
    return [[protocol, routes.map((one, i) => readRoute(one, protocol, reader, at.item(i)))]];
  });
  return { ...known, ...Object.fromEntries(lists) };
}

function readRoute(
  route: unknown,
  protocol: Protocol,
  reader: DocumentReader,
  path: FieldPath,
): Mapping {
  const read = reader.read(route, path);
  const known: Mapping = protocol === "http" ? read : { route: [], ...read };
  const { match } = known;
  const isForAll = match === undefined || (Array.isArray(match) && match.length === 0);
  if (isForAll && protocol !== "tls" && isMapping(route)) return known;
  const respondsLocally = (known["redirect"] ?? known["directResponse"]) !== undefined;
  const at = path.in("match");
  const matches = reader.list(match, at).map((written, i) => {
    const one = withoutStatistics(written, at);
    const before = reader.count;
    const read = withoutSource(one, reader.read(one, at.item(i)));
    if (one !== written && reader.count === before) {
      reader.note(at.item(i).in("statPrefix"));
      return read;
    }
    return respondsLocally || reader.count === before
      ? read
      : { ...read, ...NEVER_MATCH[protocol] };
  });
  const isUnread = !Array.isArray(match) && !respondsLocally;
  return { ...known, match: isUnread ? [NEVER_MATCH[protocol]] : matches };
}

/** `statPrefix` is not a match condition, so it can be dropped safely. */
function withoutStatistics(match: unknown, { field }: FieldPath): unknown {
  if (!has(match, "statPrefix") || field?.fields.has("statPrefix") === true) return match;
  return { ...(match as Mapping), statPrefix: undefined };
}

/**
 * Source conditions are ignored when `gateways` is set, so they must be dropped with it. Otherwise
 * the route would exclude other clients, which would then reach the service directly.
 */
const withoutSource = (match: unknown, known: Mapping): Mapping =>
  isMapping(match) && match["gateways"] !== undefined && known["gateways"] === undefined
    ? { ...known, sourceLabels: undefined, sourceNamespace: undefined }
    : known;

const has = (value: unknown, name: string): boolean =>
  isMapping(value) && value[name] !== undefined;

/**
 * The form of an HTTPRoute for an agent without ExternalAuth, which would drop the route and let a
 * wider one serve its requests. A rule with that filter keeps only its matches, and so gives 500.
 */
export function withoutAuth(route: ResourceDocument): ResourceDocument {
  const spec = route.spec as HttpRouteSpec;
  const rules = spec.rules?.map((rule) =>
    rule.filters?.some(({ externalAuth }) => externalAuth) ? { matches: rule.matches ?? [] } : rule,
  );
  return { ...route, spec: { ...spec, rules } };
}

const SECTIONS = ["loadBalancer", "connectionPool", "outlierDetection", "retryBudget"];

/**
 * If anything in or beside `tls` is unknown, all the rule's traffic is forced to mTLS. The form
 * keeps the rule's scope, so that a private rule cannot reach other namespaces. Returns undefined if
 * the host is unreadable.
 */
export function closedDestinationRule(
  spec: unknown,
  reader: DocumentReader,
  path: FieldPath,
): unknown {
  const known = reader.read(spec, path);
  readPolicy(known["trafficPolicy"], reader, path.in("trafficPolicy"));
  const { exportTo, workloadSelector } = known;
  const selector = workloadSelector && reader.read(workloadSelector, path.in("workloadSelector"));
  const at = path.in("subsets");
  const subsets = known["subsets"] === undefined ? [] : reader.list(known["subsets"], at);
  const read = subsets.map((subset, i) => {
    const of = reader.read(subset, at.item(i));
    readPolicy(of["trafficPolicy"], reader, at.item(i).in("trafficPolicy"));
    return of;
  });
  if (reader.count === 0) return spec;
  if (known["host"] === undefined) return undefined;
  return {
    host: known["host"],
    ...(exportTo === undefined ? {} : { exportTo }),
    ...(selector === undefined ? {} : { workloadSelector: selector }),
    trafficPolicy: mutual(known["trafficPolicy"]),
    subsets: read.map((subset) => ({ ...subset, trafficPolicy: mutual(subset["trafficPolicy"]) })),
  };
}

function readPolicy(policy: unknown, reader: DocumentReader, path: FieldPath): void {
  if (policy === undefined) return;
  const { tls, portLevelSettings } = reader.read(policy, path);
  if (tls !== undefined) reader.read(tls, path.in("tls"));
  if (portLevelSettings === undefined) return;
  const at = path.in("portLevelSettings");
  reader.list(portLevelSettings, at).forEach((one, i) => {
    const { port, tls: own } = reader.read(one, at.item(i));
    reader.read(port, at.item(i).in("port"));
    if (own !== undefined) reader.read(own, at.item(i).in("tls"));
  });
}

/** Drops port-level settings, which would override the forced mTLS. */
const mutual = (policy: unknown): Mapping => ({
  ...Object.fromEntries(
    Object.entries(isMapping(policy) ? policy : {}).filter(([name]) => SECTIONS.includes(name)),
  ),
  tls: { mode: "ISTIO_MUTUAL" },
});
