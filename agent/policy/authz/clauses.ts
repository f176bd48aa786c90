// Evaluates the clauses of an AuthorizationPolicy rule.
// Enforcement (authorize.ts) and partial-call.ts share this code, so they always agree.
// Results need no allocation. A clause that accepts more values needs wider globs in rule-conditions.ts.
// https://istio.io/latest/docs/reference/config/security/authorization-policy/

import { isUserPrincipal } from "#agent/api/security/user-principals.ts";
import { unreachable } from "#agent/base/assert.ts";
import type {
  AuthorizationRule,
  ConditionMatch,
  OperationMatch,
  Patterns,
  SourceMatch,
} from "#agent/policy/authorization-rules.ts";
import {
  claimAt,
  claimMatches,
  type EndUser,
  isAnyPrincipal,
  principalText,
} from "#agent/policy/end-user.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import { type AddressBlocks, addressBlocks } from "#agent/policy/match/address-block.ts";
import { comparedHost } from "#agent/policy/match/hosts.ts";
import { matchingSteps, stepsToRead } from "#agent/policy/match/matching-steps.ts";
import { decodeEscapes } from "#agent/policy/match/path-readings.ts";
import {
  barePath,
  type Caller,
  otherValues,
  type RequestView,
} from "#agent/policy/request-view.ts";
import type { AuthzInput, ReachedPort } from "./attributes.ts";
import { appendAddress, clientAddress, FORWARDED_FOR } from "./client-address.ts";
import { accountOf, namespaceOf, principalOf, trustDomainOf } from "./identity-parts.ts";
import { namespacedIdentity, partnerOf, sourcesNaming } from "./partners.ts";
import {
  comparedPath,
  type Matcher,
  matchesAnywhere,
  matchesExactly,
  matchesFoldedPath,
  matchesPath,
  matchesPattern,
  matchesPresent,
} from "./patterns.ts";

export const reachedPort = (
  port: InboundPort,
  address = port.appAddress,
  service?: string,
): ReachedPort => ({
  port: port.appPort,
  address,
  trustedProxies: port.trustedProxies,
  isGateway: port.isGateway,
  isDynamic: port.isDynamic,
  isUdp: port.protocol === "udp" || undefined,
  service,
  isShared: port.services.some((one) => one.service !== port.services[0]?.service) || undefined,
  exports: port.exports,
});

export type Action = "allow" | "deny";
type OptionalPatterns = Patterns | undefined;

export function ruleMatches(rule: AuthorizationRule, input: AuthzInput, action: Action): boolean {
  const { from, to, when } = rule;
  matchingSteps.total += 1 + from.length + when.length;
  if (isDropped(rule, input, action)) return false;
  if (from.length > 0 && !isAnySource(sourcesFor(rule, input, action), input)) return false;
  if (to.length > 0 && !isAnyOperation(to, input, action)) return false;
  for (const condition of when) if (!conditionMatches(condition, input, action)) return false;
  return true;
}

/** Returns why an ALLOW rule cannot match the call, whatever its clauses yield. */
export function whyDropped(
  rule: AuthorizationRule,
  input: AuthzInput,
  action: Action,
): "needs_http" | "unnamed_user" | "unnamed_partner" | "expired" | undefined {
  if (action !== "allow") return undefined;
  const { identity, wallMs } = input.caller;
  if (isUserPrincipal(identity) && sourcesFor(rule, input, action).length === 0)
    return "unnamed_user";
  if (partnerOf(input) !== undefined && sourcesFor(rule, input, action).length === 0)
    return "unnamed_partner";
  if (rule.expiresAtMs !== undefined && (wallMs === undefined || wallMs() >= rule.expiresAtMs))
    return "expired";
  // Istio drops a whole ALLOW rule for TCP if any part of it needs HTTP.
  return input.request === undefined && needsHttp(rule) ? "needs_http" : undefined;
}

export const isDropped = (rule: AuthorizationRule, input: AuthzInput, action: Action): boolean =>
  whyDropped(rule, input, action) !== undefined;

/**
 * The sources that may match the caller. Only its exact name, or a group's, can admit a user, and
 * only a source that names a partner can admit its callers.
 */
export function sourcesFor(
  { from }: AuthorizationRule,
  input: AuthzInput,
  action: Action,
): readonly SourceMatch[] {
  if (action !== "allow") return from;
  const partner = partnerOf(input);
  if (partner !== undefined) return sourcesNaming(from, partner);
  const { caller } = input;
  if (!isUserPrincipal(caller.identity)) return from;
  return from.filter(({ principals = [] }) => isAnyName(principals, caller, isSameName));
}

const isSameName: Matcher = (pattern, name) => pattern === name && !pattern.includes("*");

/** A user has a principal for each of its groups too. */
const isAnyName = (patterns: Patterns, { identity, groups = [] }: Caller, matches: Matcher) =>
  [identity ?? "", ...groups].some((name) => matchesAny(patterns, name, matches));

const principalMatches = (wanted: OptionalPatterns, unwanted: OptionalPatterns, caller: Caller) =>
  caller.groups === undefined
    ? isListed(wanted, unwanted, caller.identity, principalOf)
    : (wanted === undefined || isAnyName(wanted, caller, matchesPattern)) &&
      (unwanted === undefined || !isAnyName(unwanted, caller, matchesPattern));

const needsHttp = (rule: AuthorizationRule): boolean =>
  needsUser(rule) ||
  rule.to.some(
    (o) => o.hosts ?? o.notHosts ?? o.methods ?? o.notMethods ?? o.paths ?? o.notPaths,
  ) ||
  rule.when.some(({ key }) => key.is === "header");

/** True if the rule depends on a JWT. */
export const needsUser = ({ from, when }: AuthorizationRule): boolean =>
  from.some(({ requestPrincipals, notRequestPrincipals }) =>
    Boolean(requestPrincipals ?? notRequestPrincipals),
  ) || when.some(({ key }) => key.is === "claim" || key.is === "request.auth.principal");

function isAnySource(from: readonly SourceMatch[], input: AuthzInput): boolean {
  for (const source of from) if (sourceMatches(source, input)) return true;
  return false;
}

export function isAnyOperation(
  to: readonly OperationMatch[],
  input: AuthzInput,
  action?: Action,
): boolean {
  matchingSteps.total += to.length;
  for (const operation of to) if (operationMatches(operation, input, action)) return true;
  return false;
}

export function sourceMatches(source: SourceMatch, input: AuthzInput): boolean {
  const { identity, address } = input.caller;
  const { remoteIpBlocks, notRemoteIpBlocks } = source;
  const namespaced = namespacedIdentity(input, source);
  return (
    principalMatches(source.principals, source.notPrincipals, input.caller) &&
    isListed(source.namespaces, source.notNamespaces, namespaced, namespaceOf, matchesAnywhere) &&
    isListed(
      source.serviceAccounts,
      source.notServiceAccounts,
      namespaced,
      accountOf,
      matchesExactly,
    ) &&
    isListed(source.trustDomains, source.notTrustDomains, identity, trustDomainOf) &&
    addressMatches(source.ipBlocks, source.notIpBlocks, address) &&
    ((remoteIpBlocks ?? notRemoteIpBlocks) === undefined ||
      addressMatches(remoteIpBlocks, notRemoteIpBlocks, clientAddress(input))) &&
    tokenMatches(PRINCIPAL, source.requestPrincipals, source.notRequestPrincipals, input)
  );
}

const PRINCIPAL = { is: "request.auth.principal" } as const;

/**
 * For an opaque connection, only ports are checked. A list that restricts access also matches other
 * spellings of a path or host: the positive lists for "deny", and the negative ones for "allow".
 * Without `action`, all lists match exactly.
 */
export function operationMatches(
  operation: OperationMatch,
  input: AuthzInput,
  action?: Action,
): boolean {
  const { destination, request } = input;
  const { ports, notPorts } = operation;
  matchingSteps.total += (ports?.length ?? 0) + (notPorts?.length ?? 0);
  if (ports !== undefined && !ports.includes(destination.port)) return false;
  if (notPorts?.includes(destination.port)) return false;
  if (request === undefined) return true;
  const { methods, notMethods, paths, notPaths } = operation;
  return (
    (methods === undefined || isAnyMethod(methods, request, action === "deny")) &&
    (notMethods === undefined || !isAnyMethod(notMethods, request, action === "allow")) &&
    (paths === undefined || isAnyPath(paths, request, input, action === "deny")) &&
    (notPaths === undefined || !isAnyPath(notPaths, request, input, action === "allow")) &&
    hostMatches(operation.hosts, operation.notHosts, request, input, action)
  );
}

/** Apps serve HEAD with their handler for GET (RFC 9110 9.3.2). */
function isAnyMethod(patterns: Patterns, request: RequestView, restricts: boolean): boolean {
  const method = readMethod(request);
  return (
    valueMatches(patterns, undefined, method) ||
    (restricts && method === "HEAD" && valueMatches(patterns, undefined, "GET"))
  );
}

function isAnyPath(
  patterns: Patterns,
  request: RequestView,
  input: AuthzInput,
  restricts: boolean,
) {
  const listed = input.reading === undefined ? patterns : patterns.map(input.reading.readPattern);
  return matchesAny(listed, readPath(request, input), restricts ? matchesFoldedPath : matchesPath);
}

const hostMatches = (
  wanted: OptionalPatterns,
  unwanted: OptionalPatterns,
  request: RequestView,
  input: AuthzInput,
  action: Action | undefined,
): boolean =>
  (wanted === undefined || isAnyHost(wanted, readHosts(request, input), action === "deny")) &&
  (unwanted === undefined || !isAnyHost(unwanted, readHosts(request, input), action === "allow"));

function isAnyHost(patterns: Patterns, spellings: readonly string[], restricts: boolean): boolean {
  for (let i = 0; i < (restricts ? spellings.length : 1); i++)
    if (matchesAny(patterns, spellings[i] as string, matchesHost)) return true;
  return false;
}

/** Reads the value only if a list needs it, because the proxy decodes values lazily. */
const isListed = <From>(
  wanted: OptionalPatterns,
  unwanted: OptionalPatterns,
  from: From,
  readValue: (from: From) => string | undefined,
  matches?: Matcher,
): boolean =>
  (wanted ?? unwanted) === undefined || valueMatches(wanted, unwanted, readValue(from), matches);

export const readMethod = (request: RequestView): string => read(request.method);
export const readPath = (request: RequestView, { reading }: AuthzInput): string =>
  read(pathOf(reading?.path ?? request.path));

const lastHost = { authority: "", port: -1, spellings: [""] };

/**
 * Returns the host as sent, then without a port, and with the port that the request has reached.
 * Routes and apps ignore the port, and URL parsers decode the name.
 */
export function readHosts(
  { authority }: RequestView,
  { destination: { port } }: AuthzInput,
): readonly string[] {
  if (read(authority) !== lastHost.authority || port !== lastHost.port) {
    const sent = comparedHost(authority);
    const name = comparedHost(decodeEscapes(sent.replace(/:\d*$/, "")));
    lastHost.spellings =
      name === sent ? [sent, `${name}:${port}`] : [sent, name, `${name}:${port}`];
    lastHost.port = port;
  }
  lastHost.authority = authority;
  return lastHost.spellings;
}

/**
 * Compares hosts case-insensitively (RFC 9110 4.2.3), including the port if the client sent one.
 * `*` also matches a request without a host, because the app still serves it as some host.
 */
const matchesHost: Matcher = (pattern, host) => matchesPresent(comparedHost(pattern), host);

/** Counts one pass over a value of the request, and returns the value. */
function read<Value extends string | undefined>(value: Value): Value {
  matchingSteps.total += stepsToRead(value);
  return value;
}

/** The target that was read last, and its path. Each rule may read the same long target. */
const last = { target: "", path: "" };

function pathOf(target: string): string {
  if (target !== last.target) last.path = comparedPath(barePath(target));
  // Also stores an equal target, because the same string is compared in constant time.
  last.target = target;
  return last.path;
}

/** HTTP conditions are skipped for an opaque connection. */
export function conditionMatches(
  { key, values, notValues }: ConditionMatch,
  input: AuthzInput,
  action: Action,
): boolean {
  if (key.is === "claim" || key.is === "request.auth.principal")
    return tokenMatches(key, values, notValues, input);
  const value = read(conditionValue(key, input));
  switch (key.is) {
    case "source.ip":
    case "remote.ip":
    case "destination.ip":
      return addressMatches(values, notValues, value ?? "");
    case "header":
      if (input.request === undefined) return true;
      return key.name === AUTHORITY
        ? hostMatches(values, notValues, input.request, input, action)
        : headerMatches(values, notValues, value, headerLines(key.name, input, value), action);
    case "source.principal":
      return principalMatches(values, notValues, input.caller);
    case "source.namespace":
      return valueMatches(values, notValues, value, matchesAnywhere);
    case "source.serviceAccount":
      return valueMatches(values, notValues, value, matchesExactly);
    default:
      return valueMatches(values, notValues, value);
  }
}

/**
 * An app may read any one line of a repeated header, or the lines joined. An ALLOW
 * condition must hold for each of these values, and a DENY condition for one of them.
 */
function headerMatches(
  values: OptionalPatterns,
  notValues: OptionalPatterns,
  joined: string | undefined,
  lines: readonly string[] | undefined,
  action: Action,
): boolean {
  if (lines === undefined) return valueMatches(values, notValues, joined, matchesPresent);
  // Finding and joining a line costs more than comparing it.
  matchingSteps.total += 4 * lines.length;
  const results = [joined, ...lines].map((value) =>
    valueMatches(values, notValues, value, matchesPresent),
  );
  return action === "deny" ? results.includes(true) : !results.includes(false);
}

/** Skipped for an opaque connection, which has no token. */
function tokenMatches(
  key: ConditionMatch["key"],
  wanted: OptionalPatterns,
  unwanted: OptionalPatterns,
  { request }: AuthzInput,
): boolean {
  if (request === undefined) return true;
  if (wanted !== undefined && !userMatches(key, wanted, request.user)) return false;
  return unwanted === undefined || !userMatches(key, unwanted, request.user);
}

function userMatches(
  key: ConditionMatch["key"],
  patterns: Patterns,
  user: EndUser | undefined,
): boolean {
  if (user === undefined) return false;
  if (key.is !== "claim") return isAnyPrincipal(patterns, user);
  return claimMatches(
    claimAt(user.claims, key.path),
    (text) => matchesAny(patterns, text, matchesPattern),
    (text) => matchesAny(patterns, text, Object.is),
  );
}

/**
 * Returns the value that a condition tests, with claims as JSON. Undefined if the call has no such
 * value.
 */
export function conditionValue(key: ConditionMatch["key"], input: AuthzInput): string | undefined {
  const { caller, destination, request, serverName } = input;
  switch (key.is) {
    case "header":
      return headerValue(key.name, input);
    case "source.ip":
      return caller.address;
    case "remote.ip":
      return clientAddress(input);
    case "source.principal":
      return principalOf(caller.identity);
    case "source.namespace":
      return namespaceOf(namespacedIdentity(input));
    case "source.serviceAccount":
      return accountOf(namespacedIdentity(input));
    case "source.trustDomain":
      return trustDomainOf(caller.identity);
    case "destination.ip":
      return destination.address;
    case "destination.port":
      return String(destination.port);
    case "connection.sni":
      return serverName;
    case "request.auth.principal":
      return principalText(request?.user);
    case "claim":
      return request?.user && JSON.stringify(claimAt(request.user.claims, key.path));
    default:
      return unreachable(key);
  }
}

/** As in Envoy, a gateway joins the lines of x-forwarded-for and appends its client's address. */
export const isAppended = (name: string, { isGateway }: ReachedPort): boolean =>
  isGateway === true && name === FORWARDED_FOR;

function headerValue(name: string, { caller, destination, request }: AuthzInput) {
  if (request === undefined) return undefined;
  if (name === AUTHORITY) return comparedHost(request.authority);
  const sent = request.header(name);
  return isAppended(name, destination) ? appendAddress(sent, caller.address) : sent;
}

/**
 * The lines of a header if the app gets several, or gets one under another spelling of the name.
 * `joined` is the result of conditionValue().
 */
export const headerLines = (
  name: string,
  { destination, request }: AuthzInput,
  joined: string | undefined,
): readonly string[] | undefined =>
  isAppended(name, destination) ? undefined : request && otherValues(request, name, joined);

/**
 * HTTP/2's name for the host. Hosts are case-insensitive (RFC 9110 4.2.3), so policies are compiled
 * to lower case.
 */
export const AUTHORITY = ":authority";

/** Without a list everything matches. An absent value matches no pattern, not even `*`. */
function valueMatches(
  wanted: OptionalPatterns,
  unwanted: OptionalPatterns,
  value: string | undefined,
  matches: Matcher = matchesPattern,
): boolean {
  if (value === undefined) return wanted === undefined;
  if (wanted !== undefined && !matchesAny(wanted, value, matches)) return false;
  return unwanted === undefined || !matchesAny(unwanted, value, matches);
}

function matchesAny(patterns: Patterns, value: string, matches: Matcher): boolean {
  for (const pattern of patterns) {
    matchingSteps.total += stepsToRead(pattern);
    if (matches(pattern, value)) return true;
  }
  return false;
}

const addressMatches = (wanted: OptionalPatterns, unwanted: OptionalPatterns, address: string) =>
  (wanted === undefined || blocksOf(wanted).has(address)) &&
  (unwanted === undefined || !blocksOf(unwanted).has(address));

/** Keyed by the list itself, which lives as long as its snapshot. */
const parsedBlocks = new WeakMap<readonly string[], AddressBlocks>();

/** The steps to parse the address that a list of blocks is searched for. */
const ADDRESS_STEPS = 64;

function blocksOf(texts: readonly string[]): AddressBlocks {
  matchingSteps.total += ADDRESS_STEPS + texts.length;
  let blocks = parsedBlocks.get(texts);
  if (blocks === undefined) {
    blocks = addressBlocks(texts);
    parsedBlocks.set(texts, blocks);
  }
  return blocks;
}
