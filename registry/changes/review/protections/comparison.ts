// Compares the access of the same requests before and after a change. Pure. It compares the effect of
// policies, so a renamed or split one loses nothing.

import type { GatewayTlsSpec } from "#agent/api/networking/gateway-tls.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import {
  admitsAllMembers,
  findWider,
  isIdentity,
  WITH_IDENTITY,
  withNewExemptions,
  withPartnersMarked,
} from "./admissions.ts";
import { type EntryPoint, isOpaque } from "./entry-points.ts";
import type { MeshCoverage, Protection, Requests } from "./mesh-coverage.ts";
import {
  type Clause,
  contains,
  describeRequests,
  findUncovered,
  isOperation,
  needsUser,
  type RequestSet,
} from "./request-sets.ts";

export interface Comparison {
  readonly before: MeshCoverage;
  readonly after: MeshCoverage;
  /** The titles of the changed resources. */
  readonly edited: ReadonlySet<string>;
  /** The titles of the workloads whose access may differ. */
  readonly affected: ReadonlySet<string>;
  /** Present: only the protections that a writer of these namespaces cannot edit count. */
  readonly writableNamespaces?: readonly string[] | undefined;
  /** The titles of the writer's edited Workloads that a Delegation covers. */
  readonly delegated?: ReadonlySet<string>;
}

export interface Traffic extends Requests {
  readonly entry: EntryPoint;
  /** A rule for only some of its paths now protects other resources of the app, so it does not count. */
  readonly hasOtherRewrite?: boolean;
}

export interface Loss {
  readonly protection: string;
  /** An example from describeRequests(). */
  readonly example: string;
}

export const ALLOW_POLICY = "an ALLOW policy";
const HOST_FIREWALL = "any restriction by its hosts' firewalls";
const LOOPBACK = "the restriction to loopback";
const CLIENT_CERTIFICATES = "the verification of client certificates";
const NAMES = { DENY: "a DENY policy", CUSTOM: "a CUSTOM policy", login: "an OIDCAuthentication" };
const ALL: readonly RequestSet[] = [[]];

/** `old` is undefined for a port that enters the mesh, and `now` for one that leaves it. */
export function lossesBetween(
  earlier: Traffic | undefined,
  now: Traffic | undefined,
  how: Comparison,
): Loss[] {
  const old = earlier && { ...earlier, isPlaintext: gainsMtls(earlier, now, how) };
  // A login protects an app's opaque port by closing it.
  const countsDenials = old !== undefined && isOpaque(old.entry) && old.entry.server === undefined;
  const had = old && coverageOf(how.before, old, how, countsDenials);
  const has = now && coverageOf(how.after, now, how, countsDenials);
  // A denied request needs no other protection.
  const denied = has?.get(NAMES.DENY) ?? [];
  const uncovered = [...(had ?? [])].map(([protection, sets]) => {
    const remaining = has?.get(protection) ?? [];
    const part =
      protection === NAMES.DENY
        ? findUncovered(
            how.writableNamespaces ? sets : withNewExemptions(sets, denied),
            denied,
            how.after.work,
          )
        : findUncovered(sets, [...remaining, ...denied], how.after.work);
    return [protection, part] as const;
  });
  const isOpened = had?.has(ALLOW_POLICY) === true && has?.has(ALLOW_POLICY) !== true;
  const others = old
    ? [...lostMtls(old, now, how), ...(now ? lostFilters(old, now, how) : [])]
    : [];
  return [
    ...others.map((protection) => [protection, []] as const),
    ...uncovered,
    ...(now && !isOpened && !how.writableNamespaces ? widerAdmission(old, now, denied, how) : []),
  ].flatMap(([protection, part]) => (part ? { protection, example: describeRequests(part) } : []));
}

/** With mTLS, the rules on identities begin to match, and members no longer pass the firewall. */
const gainsMtls = (old: Traffic, now: Traffic | undefined, { before, after }: Comparison) =>
  before.mtlsAt(old.entry) === "disable" &&
  now !== undefined &&
  after.mtlsAt(now.entry) !== "disable";

/** Without an ALLOW policy, a port admits the clients that could reach it without the mesh: on loopback, none. */
function widerAdmission(
  old: Traffic | undefined,
  now: Traffic,
  denied: readonly RequestSet[],
  { before, after }: Comparison,
): (readonly [protection: string, part: RequestSet | undefined])[] {
  const { localEndpoint, server } = now.entry;
  const isSameApp = localEndpoint === old?.entry.localEndpoint;
  const partners = [before, after].flatMap(({ sources }) =>
    sources.TrustDomain.map(({ name }) => name),
  );
  const had = old && (isSameApp || !localEndpoint) ? admittedAt(before, old, partners) : undefined;
  const has = admittedAt(after, now, partners);
  if (has === undefined) return isSameApp || localEndpoint || had ? [] : [[LOOPBACK, []]];
  const isStrict = after.mtlsAt(now.entry) === "strict" && Boolean(had?.length);
  const sets = has.map((set) =>
    isStrict && !set.some(isIdentity) ? [...set, WITH_IDENTITY] : set,
  );
  const isCompared = (had ?? localEndpoint) !== undefined && !isSameJson(had, has);
  // The server does not know a host's firewall, so only a rule for all members counts against it.
  const liftsFirewall = !localEndpoint && !server && !(had && isSameApp);
  return [
    [HOST_FIREWALL, has.find((set) => liftsFirewall && admitsAllMembers(set))],
    [
      had ? "a restriction of its ALLOW policies" : LOOPBACK,
      isCompared ? findWider(had ?? [], sets, denied, after.work) : undefined,
    ],
  ];
}

/** Undefined: no ALLOW policy applies. Other resources decide which tokens and addresses are believed. */
function admittedAt(
  mesh: MeshCoverage,
  traffic: Traffic,
  partners: readonly string[],
): RequestSet[] | undefined {
  const { entry } = traffic;
  return mesh
    .admitted(mesh.protectionsOf(entry.target), entry, traffic)
    ?.map((set) => [
      ...withPartnersMarked(set, partners),
      ...(set.some((one) => needsUser(one) && !one.isNegated) ? [issuersAt(mesh, entry)] : []),
      ...proxiesFor(set, entry),
      ...(traffic.isPlaintext ? [{ ...WITH_IDENTITY, isNegated: true }] : []),
    ]);
}

/** True if some request passes without any credential of its own. `gateway` forwards it. */
export function admitsAnyone(mesh: MeshCoverage, traffic: Traffic, gateway?: EntryPoint): boolean {
  const { entry } = traffic;
  const protections = mesh.protectionsOf(entry.target);
  const { namespace, spec } = (gateway ?? entry).workload;
  const own = [namespace, `/ns/${namespace}/sa/${spec.serviceAccount}`];
  const mayMatch = (pattern: string) =>
    pattern.includes("*") || own.some((name) => contains(`*${name}`, pattern));
  const passes = (clause: Clause): boolean =>
    isOperation(clause) ||
    clause.isNegated ||
    (gateway !== undefined && isIdentity(clause) && clause.patterns.some(mayMatch));
  const checks = protections.filter(
    ({ is, requiresToken }) =>
      is === "login" || is === "CUSTOM" || (requiresToken && !isOpaque(entry)),
  );
  return (
    !verifiesClients(entry.server?.spec.tls) &&
    (gateway !== undefined || mesh.mtlsAt(entry) !== "strict") &&
    checks.every((check) => mesh.matchedBy(check, entry, traffic).length === 0) &&
    (mesh.admitted(protections, entry, traffic) ?? ALL).some((set) => set.every(passes))
  );
}

const countedAt = (mesh: MeshCoverage, { target }: EntryPoint, how: Comparison) =>
  mesh
    .protectionsOf(target)
    .filter(({ is, namespace }) => is === "login" || !how.writableNamespaces?.includes(namespace));

/** The covered requests, by the name of the protection. */
function coverageOf(mesh: MeshCoverage, traffic: Traffic, how: Comparison, countsDenials: boolean) {
  const { entry } = traffic;
  const tls = entry.server?.spec.tls;
  const protections = countedAt(mesh, entry, how);
  const coverage = new Map<string, readonly RequestSet[]>();
  if (mesh.isRestricted(protections, entry, traffic)) coverage.set(ALLOW_POLICY, ALL);
  if (verifiesClients(tls)) coverage.set(CLIENT_CERTIFICATES, ALL);
  if ((tls?.mode !== undefined || tls?.httpsRedirect) && !how.writableNamespaces)
    coverage.set("the requirement of TLS", ALL);
  const withoutToken = { ...issuersAt(mesh, entry, "filter"), isNegated: true };
  const locations = protections.flatMap(({ tokenLocations = [] }) => tokenLocations);
  if (locations.length > 0 && !isOpaque(entry) && !how.writableNamespaces)
    coverage.set("a check of its JWT rules", [[clauseOf("locations", locations), withoutToken]]);
  if (protections.some(({ requiresToken }) => requiresToken) && !isOpaque(entry))
    coverage.set("the requirement of a token", ALL);
  const contextOf = (policy: Protection, set: RequestSet): Clause[] => [
    ...(policy.context ?? []),
    ...(policy.allowsBearerTokens || set.some((one) => one.isNegated && needsUser(one))
      ? [withoutToken]
      : []),
    ...(policy.is === "login" && entry.workload.spec.numTrustedProxies
      ? [{ attribute: "x-forwarded-proto", patterns: ["https"], isNegated: true }]
      : []),
    ...proxiesFor(set, entry),
  ];
  for (const [kind, name] of Object.entries(NAMES)) {
    if (kind === "login" && isOpaque(entry) && !countsDenials) continue;
    const sets = protections
      .filter(({ is }) => is === kind)
      .flatMap((policy) =>
        mesh.matchedBy(policy, entry, traffic).map((set) => [...set, ...contextOf(policy, set)]),
      );
    coverage.set(name, traffic.hasOtherRewrite ? sets.filter(ignoresPaths) : sets);
  }
  return coverage;
}

const clauseOf = (attribute: string, patterns: readonly string[]): Clause => ({
  attribute,
  patterns,
  isNegated: false,
});

/** Matches the requests with an end user that the entry point believes, by one kind of protection or all. */
const issuersAt = (mesh: MeshCoverage, { target }: EntryPoint, kind?: Protection["is"]): Clause =>
  clauseOf(
    "issuers",
    mesh
      .protectionsOf(target)
      .flatMap(({ is, issuers = [] }) => (is === (kind ?? is) ? issuers : [])),
  );

/** With another number of trusted proxies, another address counts as the client's. */
const proxiesFor = (set: RequestSet, { workload: { spec } }: EntryPoint): Clause[] =>
  set.some(({ attribute }) => attribute === "remoteIpBlocks" || attribute === "ipBlocks")
    ? [clauseOf(`proxies ${hopsFor(set, spec.numTrustedProxies)} ${spec.proxyProtocol}`, ["*"])]
    : [];

const hopsFor = (set: RequestSet, hops = 0): number =>
  set.some(({ attribute }) => attribute === "remoteIpBlocks") ? hops : 0;

const verifiesClients = ({ mode, insecureSkipVerify }: GatewayTlsSpec = {}): boolean =>
  (mode === "MUTUAL" || mode === "ISTIO_MUTUAL") && !insecureSkipVerify;

const ignoresPaths = (set: RequestSet): boolean =>
  set.every(({ attribute }) => attribute !== "paths");

function lostMtls(old: Traffic, now: Traffic | undefined, how: Comparison): string[] {
  const { before, after } = how;
  // On loopback, STRICT is the default.
  const isRequired = before.isStrictByDefault || old.entry.workload.spec.address === "loopback";
  if (how.writableNamespaces && !isRequired) return [];
  const ports = [...before.mtlsPortsOf(old.entry), ...(now ? after.mtlsPortsOf(now.entry) : [])];
  return [...new Set(ports)].flatMap((port) => {
    const [had, has] = [before.mtlsAt(old.entry, port), now && after.mtlsAt(now.entry, port)];
    if (had === "strict" && has !== "strict") return "STRICT mTLS";
    return had === "permissive" && has === "disable" ? "mTLS" : [];
  });
}

/** How much of a port's traffic the agent parses. With `auto`, the client decides. */
const PARSED = { udp: 0, tcp: 0, auto: 1, http: 2 };

/**
 * The HTTP filters that no longer see the traffic, unless the change edits them on purpose. The code of
 * one that decides access cannot be compared, so any edit of it counts.
 */
function lostFilters({ entry: old }: Traffic, { entry: now }: Traffic, how: Comparison): string[] {
  if (isOpaque(old)) return [];
  const remaining =
    PARSED[now.protocol] < PARSED[old.protocol] ? [] : countedAt(how.after, now, how);
  const kept = new Set(remaining.map(({ title, accessCode }) => accessCode ?? title));
  return countedAt(how.before, old, how)
    .filter(
      ({ is, title, accessCode }) => is === "filter" && (accessCode || !how.edited.has(title)),
    )
    .filter(({ title, accessCode }) => !kept.has(accessCode ?? title))
    .map(({ title }) => title);
}
