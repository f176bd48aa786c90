// Translates Consul API gateways with their http-route and tcp-route entries. They become
// VirtualServices, because Consul, unlike the Gateway API, matches prefixes by bytes and names no
// ports. https://developer.hashicorp.com/consul/docs/reference/config-entry/api-gateway
import { wildcardMatches } from "#agent/policy/match/hosts.ts";
import { type Route, servicesIn, type Target, timeoutOf, UNMATCHED } from "./chains.ts";
import type { Fields } from "./consul/fields.ts";
import { filled, labelOf, sorted } from "./draft.ts";
import { credentialOf, readTlsLimits, type Site, writeListener } from "./gateways.ts";
import { type Advice, NO_ACTION } from "./losses.ts";
import { readLimits, type UpstreamLimits } from "./resolvers.ts";
import {
  type Comparison,
  matchOf,
  NO_RETRIES,
  readEdits,
  readRetries,
  type WrittenMatch,
} from "./route-parts.ts";
import { type Traffic, writeLimits } from "./routes.ts";

interface Ranked {
  readonly route: Route;
  /** Length of the path, number of headers, number of parameters. Higher goes first. */
  readonly rank: readonly number[];
}

interface Attached {
  readonly entry: Fields;
  readonly isTcp: boolean;
  readonly parents: readonly { readonly gateway: string; readonly listener: string }[];
  readonly hosts: readonly string[];
  readonly routes: readonly Ranked[];
}

const PROTECTIONS = ["JWT", "ExtAuthz", "ExtProc"];

export function writeApiGateways(traffic: Traffic): void {
  const { draft } = traffic;
  const all = [
    ...draft.entries.of("http-route").map(([, entry]) => readRoute(traffic, entry, false)),
    ...draft.entries.of("tcp-route").map(([, entry]) => readRoute(traffic, entry, true)),
  ];
  const gateways = draft.entries.of("api-gateway");
  const used = new Set(gateways.flatMap((gateway) => writeApiGateway(traffic, gateway, all)));
  for (const one of all) if (!used.has(one)) one.entry.report("Parents", UNATTACHED);
  for (const kind of ["inline-certificate", "file-system-certificate"] as const)
    for (const [name, entry] of draft.entries.of(kind)) credentialOf(entry, "", name);
}

/** Returns the routes attached to its listeners. */
function writeApiGateway(
  traffic: Traffic,
  [gateway, entry]: readonly [string, Fields],
  all: readonly Attached[],
): Attached[] {
  const common = readLimits(entry.child("Defaults"), entry.child("Defaults"));
  const limits = new Map<string, UpstreamLimits>();
  const tlsLimits = readTlsLimits(entry.child("TLS"));
  const listeners = entry.children("Listeners");
  const isProtected = protectionsIn(entry, ["ExtAuthz"]) || entry.hasUnknown(false);
  const used = listeners.flatMap((listener, i) => {
    const [name, port] = [listener.text("Name"), listener.number("Port")];
    const isTcp = listener.oneOf("Protocol", ["tcp", "http", "http2", "grpc"]) === "tcp";
    const isParent = (one: Attached["parents"][number]): boolean =>
      one.gateway === gateway && ["", name].includes(one.listener);
    const attached = all.filter((one) => one.isTcp === isTcp && one.parents.some(isParent));
    const sites = sitesOf(listener, attached, tlsOf(listener.child("TLS"), tlsLimits));
    for (const service of servicesIn(sites.flatMap(({ routes }) => routes)))
      limits.set(service, common);
    if (protectionsIn(listener, ["Override", "Default"]) || isProtected || listener.hasUnknown())
      listener.report("", LISTENER_LEFT_OUT);
    else writeListener(traffic, { gateway, port, name: labelOf(`${i}-${name}`), isTcp, sites });
    return attached;
  });
  writeLimits(traffic, gateway, limits);
  return used;
}

/** Reports the set ones as losses, and returns whether there are any. */
function protectionsIn(fields: Fields, names: readonly string[]): boolean {
  const found = names.filter((name) => fields.has(name));
  for (const name of found) fields.lose(name, PROTECTION);
  return found.length > 0;
}

function tlsOf(tls: Fields, inherited: object): object | undefined {
  const limits = { ...inherited, ...readTlsLimits(tls) };
  const names = tls.children("Certificates").map((one) => credentialOf(one, "", one.text("Name")));
  const named = tls.child("SDS").text("CertResource");
  if (named !== "") names.push(credentialOf(tls, "SDS", named));
  return filled(names) && { mode: "SIMPLE", credentialNames: sorted(names), ...limits };
}

/** One site for each host, with the rules of all routes for it. */
function sitesOf(listener: Fields, attached: readonly Attached[], tls: object | undefined): Site[] {
  const own = listener.text("Hostname").toLowerCase() || "*";
  const narrowed = (host: string): string[] => {
    if (host === own || wildcardMatches(own, host)) return [host];
    return wildcardMatches(host, own) ? [own] : [];
  };
  const hostsOf = ({ hosts, isTcp }: Attached): string[] =>
    isTcp ? ["*"] : (filled(hosts) ?? [own]).flatMap(narrowed);
  return sorted(attached.flatMap(hostsOf)).flatMap((host) => {
    const ranked = attached.filter((one) => hostsOf(one).includes(host)).flatMap((r) => r.routes);
    const routes = ranked.toSorted(byRank).map(({ route }) => route);
    const last = routes.findIndex(({ match }) => match === undefined);
    const reachable = last < 0 ? routes : routes.slice(0, last + 1);
    return routes.length === 0 ? [] : { hosts: [host], tls, routes: reachable };
  });
}

const byRank = (a: Ranked, b: Ranked): number =>
  b.rank.map((value, i) => value - (a.rank[i] ?? 0)).find((one) => one !== 0) ?? 0;

function readRoute(traffic: Traffic, entry: Fields, isTcp: boolean): Attached {
  const parents = entry.children("Parents").flatMap((parent) => {
    parent.oneOf("Kind", ["", "api-gateway"]);
    const found = { gateway: parent.text("Name"), listener: parent.text("SectionName") };
    return traffic.chains.isLocal(parent) ? [found] : [];
  });
  const hosts = entry.texts("Hostnames").map((host) => host.toLowerCase());
  if (!isTcp) {
    const routes = entry.children("Rules").flatMap((rule) => readRule(traffic, rule));
    return { entry, isTcp, parents, hosts, routes };
  }
  const targets = entry.children("Services").flatMap((one) => traffic.chains.targetsAt(one));
  const route = { targets, timeout: undefined, retries: NO_RETRIES };
  return { entry, isTcp, parents, hosts, routes: filled(targets) ? [{ route, rank: [] }] : [] };
}

function readRule(traffic: Traffic, rule: Fields): Ranked[] {
  const services = rule.children("Services");
  const [filters, ...inner] = [rule.child("Filters"), ...services.map((s) => s.child("Filters"))];
  const editsOf = (fields: Fields) =>
    readEdits(
      fields.child("Filters").children("Headers"),
      fields.child("ResponseFilters").children("Headers"),
    );
  const weightOf = (service: Fields): number => service.number("Weight") || 1;
  const total = services.reduce((sum, one) => sum + weightOf(one), 0);
  const targets = services.flatMap((service): Target[] => {
    const [headers, weight] = [editsOf(service), weightOf(service) / total];
    const found = traffic.chains.targetsAt(service);
    return found.map((one) => ({ ...one, share: one.share * weight, headers }));
  });
  // Consul uses a service's own rewrite only where the rule has one service.
  const rewrites = [filters, ...(inner.length === 1 ? inner : [])];
  const uri = rewrites.map((one) => one.child("URLRewrite").text("Path")).findLast(Boolean);
  const action = {
    rewrite: uri === undefined ? undefined : { uri },
    timeout: timeoutOf(filters.child("TimeoutFilter").durationMs("RequestTimeout")),
    retries: readRetries(filters.child("RetryFilter")),
    headers: editsOf(rule),
  };
  const protectedFilters = [filters, ...inner].filter((one) => protectionsIn(one, PROTECTIONS));
  // A fail-closed rule keeps its position, so that no wider rule gets its requests.
  const isClosed = protectedFilters.length > 0 || filters.hasUnknown();
  if (isClosed) rule.report("", RULE_CLOSED);
  const route = { ...action, targets: isClosed ? [] : targets };
  const matches = rule.children("Matches");
  if (matches.length === 0) return [{ route, rank: [0, 0, 0] }];
  return matches.flatMap((fields) => {
    const written = readMatch(fields);
    const rank = [written.path?.value.length ?? 0, written.headers.length, written.query.length];
    const match = fields.hasUnknown() ? undefined : matchOf(written);
    if (match === undefined && !isClosed) {
      fields.report("", UNMATCHED);
      return [];
    }
    const wider = match ?? matchOf({ ...written, headers: [], query: [] }) ?? {};
    return { route: { ...route, match: filled(wider) }, rank };
  });
}

function readMatch(match: Fields): WrittenMatch {
  const comparisonOf = (fields: Fields): Comparison => ({
    name: fields.text("Name"),
    matchType: fields.oneOf("Match", ["exact", "prefix", "suffix", "regex", "present"]),
    value: fields.text("Value"),
    isInverted: fields.flag("Invert"),
  });
  const method = match.text("Method").toUpperCase();
  return {
    path: match.has("Path") ? comparisonOf(match.child("Path")) : undefined,
    methods: method === "" ? [] : [method],
    headers: match.children("Headers").map(comparisonOf),
    query: match.children("Query").map(comparisonOf),
  };
}

const PROTECT_FIRST =
  "protect the gateway by a RequestAuthentication and policies, remove the field, and import again";
const PROTECTION: Advice = [
  "refuses",
  "token validation and external authorization at a gateway are not imported",
  PROTECT_FIRST,
];
const LISTENER_LEFT_OUT: Advice = [
  "refuses",
  "the listener is left out, because it has a protection or an unknown field",
  PROTECT_FIRST,
];
const RULE_CLOSED: Advice = [
  "refuses",
  "the rule answers 403, because it has a protection or an unknown filter",
  PROTECT_FIRST,
];
const UNATTACHED: Advice = ["unused", "no listener in the input accepts this route", NO_ACTION];
