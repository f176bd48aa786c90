// Compares the protections of the same requests before and after a change. Pure. It compares their
// effect, so a renamed, split or widened policy loses nothing.

import { verifiesClients } from "#registry/changes/review/weakened-listeners.ts";
import type { EntryPoint } from "./entry-points.ts";
import type { MeshCoverage, Protection, Requests } from "./mesh-coverage.ts";
import { type Clause, describeRequests, findUncovered, type RequestSet } from "./request-sets.ts";

export interface Comparison {
  readonly before: MeshCoverage;
  readonly after: MeshCoverage;
  /** The titles of the changed resources. */
  readonly edited: ReadonlySet<string>;
  /** Present: only the protections that a writer of these namespaces cannot edit count. */
  readonly writableNamespaces?: readonly string[] | undefined;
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
export const CLIENT_CERTIFICATES = "the verification of client certificates";
const NAMES = { DENY: "a DENY policy", CUSTOM: "a CUSTOM policy", login: "an OIDCAuthentication" };
const ALL: readonly RequestSet[] = [[]];

/** `now` is undefined for a port that leaves the mesh. */
export function lossesBetween(old: Traffic, now: Traffic | undefined, how: Comparison): Loss[] {
  // A login protects an app's opaque port by closing it.
  const countsDenials = PARSED[old.entry.protocol] === 0 && old.entry.server === undefined;
  const had = coverageOf(how.before, old, how, countsDenials);
  const has = now && coverageOf(how.after, now, how, countsDenials);
  // A denied request needs no other protection.
  const denied = has?.get(NAMES.DENY) ?? [];
  const losses = [...had].flatMap(([protection, sets]) => {
    const remaining = [
      ...(has?.get(protection) ?? []),
      ...(protection === NAMES.DENY ? [] : denied),
    ];
    const uncovered = findUncovered(sets, remaining, how.after.work);
    return uncovered === undefined ? [] : { protection, example: describeRequests(uncovered) };
  });
  const others = [...lostMtls(old, now, how), ...(now ? lostFilters(old, now, how) : [])];
  return [...others.map((protection) => ({ protection, example: "" })), ...losses];
}

const countedAt = (mesh: MeshCoverage, { target }: EntryPoint, how: Comparison) =>
  mesh
    .protectionsOf(target)
    .filter(({ is, namespace }) => is === "login" || !how.writableNamespaces?.includes(namespace));

/** The covered requests, by the name of the protection. */
function coverageOf(mesh: MeshCoverage, traffic: Traffic, how: Comparison, countsDenials: boolean) {
  const { entry } = traffic;
  const protections = countedAt(mesh, entry, how);
  const coverage = new Map<string, readonly RequestSet[]>();
  if (mesh.isRestricted(protections, entry, traffic)) coverage.set(ALLOW_POLICY, ALL);
  if (verifiesClients(entry.server?.spec.tls)) coverage.set(CLIENT_CERTIFICATES, ALL);
  const withoutToken = mesh.withoutToken(entry);
  const patterns = [`${entry.workload.spec.numTrustedProxies ?? 0}`];
  // Other resources decide which tokens are valid, and which address and scheme are the client's.
  const contextOf = (
    { is, allowsBearerTokens, allowsUnverifiedEmail }: Protection,
    set: RequestSet,
  ): Clause[] => [
    ...(allowsUnverifiedEmail
      ? [{ attribute: "email_verified", patterns: ["false"], isNegated: true }]
      : []),
    ...(allowsBearerTokens || (how.writableNamespaces && set.some(exemptsUsers))
      ? [withoutToken]
      : []),
    ...(is === "login" && entry.workload.spec.numTrustedProxies
      ? [{ attribute: "x-forwarded-proto", patterns: ["https"], isNegated: true }]
      : []),
    ...(set.some(({ attribute }) => attribute === "remoteIpBlocks")
      ? [{ attribute: "numTrustedProxies", patterns, isNegated: false }]
      : []),
  ];
  for (const [kind, name] of Object.entries(NAMES)) {
    if (kind === "login" && PARSED[entry.protocol] === 0 && !countsDenials) continue;
    const sets = protections
      .filter(({ is }) => is === kind)
      .flatMap((policy) =>
        mesh.matchedBy(policy, entry, traffic).map((set) => [...set, ...contextOf(policy, set)]),
      );
    coverage.set(name, traffic.hasOtherRewrite ? sets.filter(ignoresPaths) : sets);
  }
  return coverage;
}

const ignoresPaths = (set: RequestSet): boolean =>
  set.every(({ attribute }) => attribute !== "paths");

const exemptsUsers = ({ attribute, isNegated }: Clause): boolean =>
  isNegated && (attribute === "requestPrincipals" || attribute.startsWith("request.auth."));

function lostMtls(old: Traffic, now: Traffic | undefined, how: Comparison): string[] {
  const { before, after } = how;
  // Only an admin sets `address`.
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

/** The unchanged HTTP filters that no longer see the traffic. The effect of an edited one is unknown. */
function lostFilters({ entry: old }: Traffic, { entry: now }: Traffic, how: Comparison): string[] {
  if (PARSED[old.protocol] === 0) return [];
  const remaining =
    PARSED[now.protocol] < PARSED[old.protocol] ? [] : countedAt(how.after, now, how);
  const titles = new Set(remaining.map(({ title }) => title));
  return countedAt(how.before, old, how)
    .filter(({ is, title }) => is === "filter" && !how.edited.has(title) && !titles.has(title))
    .map(({ title }) => title);
}
