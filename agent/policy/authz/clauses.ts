// Evaluates the clauses of an AuthorizationPolicy rule and returns the first that fails.
// Enforcement (authorize.ts) and partial-call.ts share this code, so they always agree.
// Results need no allocation.
// https://istio.io/latest/docs/reference/config/security/authorization-policy/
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
import { type Caller, type RequestView, repeatedValues } from "#agent/policy/request-view.ts";
import type { AuthzInput, ReachedPort } from "./attributes.ts";
import { clientAddress } from "./client-address.ts";
import { accountOf, namespaceOf, principalOf, trustDomainOf } from "./identity-parts.ts";
import {
  comparedPath,
  type Matcher,
  matchesAnywhere,
  matchesExactly,
  matchesPath,
  matchesPattern,
  matchesPresent,
} from "./patterns.ts";

export const reachedPort = (
  { appPort, appAddress, trustedProxies, protocol }: InboundPort,
  address = appAddress,
  service?: string,
): ReachedPort => ({
  port: appPort,
  address,
  ...(trustedProxies === undefined ? {} : { trustedProxies }),
  ...(protocol === "udp" ? { isUdp: true } : {}),
  ...(service === undefined ? {} : { service }),
});

export type Action = "allow" | "deny";
export type SourceClause = keyof SourceMatch;
export type OperationClause = keyof OperationMatch;
export type ConditionClause = "values" | "notValues";
/** `http` means that an ALLOW rule has HTTP conditions and the connection is opaque. */
export type RulePart = "http" | "from" | "to" | "when";

/** Returns the first part of the rule that fails, or undefined if the rule matches. */
export function ruleMiss(
  rule: AuthorizationRule,
  input: AuthzInput,
  action: Action,
): RulePart | undefined {
  const { from, to, when } = rule;
  matchingSteps.total += 1 + from.length + when.length;
  if (isDropped(rule, input, action)) return "http";
  if (from.length > 0 && !isAnySource(from, input)) return "from";
  if (to.length > 0 && !isAnyOperation(to, input)) return "to";
  for (const condition of when)
    if (conditionMiss(condition, input, action) !== undefined) return "when";
  return undefined;
}

/** Istio drops a whole ALLOW rule for TCP if any part of it needs HTTP. */
export const isDropped = (rule: AuthorizationRule, input: AuthzInput, action: Action): boolean =>
  action === "allow" && input.request === undefined && needsHttp(rule);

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
  for (const source of from) if (sourceMiss(source, input) === undefined) return true;
  return false;
}

export function isAnyOperation(to: readonly OperationMatch[], input: AuthzInput): boolean {
  matchingSteps.total += to.length;
  for (const operation of to) if (operationMiss(operation, input) === undefined) return true;
  return false;
}

export const sourceMiss = (source: SourceMatch, input: AuthzInput): SourceClause | undefined =>
  nameMiss(source, input.caller) ??
  accountMiss(source, input.caller) ??
  addressMiss(source, input) ??
  (input.request === undefined ? undefined : userMiss(source, input.request));

/** Not called for an opaque connection, which has no token. */
function userMiss(
  { requestPrincipals, notRequestPrincipals }: SourceMatch,
  { user }: RequestView,
): SourceClause | undefined {
  if (requestPrincipals !== undefined && !isAnyPrincipal(requestPrincipals, user))
    return "requestPrincipals";
  return notRequestPrincipals !== undefined && isAnyPrincipal(notRequestPrincipals, user)
    ? "notRequestPrincipals"
    : undefined;
}

function nameMiss(source: SourceMatch, { identity }: Caller): SourceClause | undefined {
  const { principals, notPrincipals, namespaces, notNamespaces } = source;
  if (principals !== undefined || notPrincipals !== undefined) {
    const principal = principalOf(identity);
    if (!isAnyOf(principals, principal)) return "principals";
    if (isExcludedBy(notPrincipals, principal)) return "notPrincipals";
  }
  if (namespaces !== undefined || notNamespaces !== undefined) {
    const namespace = namespaceOf(identity);
    if (!isAnyOf(namespaces, namespace, matchesAnywhere)) return "namespaces";
    if (isExcludedBy(notNamespaces, namespace, matchesAnywhere)) return "notNamespaces";
  }
  return undefined;
}

function accountMiss(source: SourceMatch, { identity }: Caller): SourceClause | undefined {
  const { serviceAccounts, notServiceAccounts, trustDomains, notTrustDomains } = source;
  if (serviceAccounts !== undefined || notServiceAccounts !== undefined) {
    const account = accountOf(identity);
    if (!isAnyOf(serviceAccounts, account, matchesExactly)) return "serviceAccounts";
    if (isExcludedBy(notServiceAccounts, account, matchesExactly)) return "notServiceAccounts";
  }
  if (trustDomains !== undefined || notTrustDomains !== undefined) {
    const trustDomain = trustDomainOf(identity);
    if (!isAnyOf(trustDomains, trustDomain)) return "trustDomains";
    if (isExcludedBy(notTrustDomains, trustDomain)) return "notTrustDomains";
  }
  return undefined;
}

function addressMiss(source: SourceMatch, input: AuthzInput): SourceClause | undefined {
  const { ipBlocks, notIpBlocks, remoteIpBlocks, notRemoteIpBlocks } = source;
  if (isOutside(ipBlocks, input.caller.address)) return "ipBlocks";
  if (isInside(notIpBlocks, input.caller.address)) return "notIpBlocks";
  if (remoteIpBlocks === undefined && notRemoteIpBlocks === undefined) return undefined;
  const address = clientAddress(input);
  if (isOutside(remoteIpBlocks, address)) return "remoteIpBlocks";
  return isInside(notRemoteIpBlocks, address) ? "notRemoteIpBlocks" : undefined;
}

/** For an opaque connection, only ports are checked. */
export function operationMiss(
  operation: OperationMatch,
  { destination, request }: AuthzInput,
): OperationClause | undefined {
  const { ports, notPorts } = operation;
  matchingSteps.total += (ports?.length ?? 0) + (notPorts?.length ?? 0);
  if (ports !== undefined && !ports.includes(destination.port)) return "ports";
  if (notPorts?.includes(destination.port)) return "notPorts";
  return request && requestMiss(operation, request);
}

function requestMiss(operation: OperationMatch, request: RequestView): OperationClause | undefined {
  const { methods, notMethods, paths, notPaths } = operation;
  if (methods !== undefined || notMethods !== undefined) {
    const method = read(request.method);
    if (!isAnyOf(methods, method)) return "methods";
    if (isExcludedBy(notMethods, method)) return "notMethods";
  }
  if (paths !== undefined || notPaths !== undefined) {
    const path = read(pathOf(request.path));
    if (!isAnyOf(paths, path, matchesPath)) return "paths";
    if (isExcludedBy(notPaths, path, matchesPath)) return "notPaths";
  }
  return hostMiss(operation, request);
}

/**
 * Compares hosts case-insensitively (RFC 9110 4.2.3), including the port if the client sent one.
 * `*` also matches a request without a host, because the app still serves it as some host.
 */
function hostMiss(
  { hosts, notHosts }: OperationMatch,
  request: RequestView,
): "hosts" | "notHosts" | undefined {
  if (hosts === undefined && notHosts === undefined) return undefined;
  const host = comparedHost(read(request.authority));
  if (!isAnyOf(hosts, host, matchesHost)) return "hosts";
  return isExcludedBy(notHosts, host, matchesHost) ? "notHosts" : undefined;
}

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
export function conditionMiss(
  { key, values, notValues }: ConditionMatch,
  input: AuthzInput,
  action: Action,
): ConditionClause | undefined {
  if (key.is === "claim" || key.is === "request.auth.principal") {
    if (input.request === undefined) return undefined;
    const { user } = input.request;
    if (values !== undefined && !userMatches(key, values, user)) return "values";
    return notValues !== undefined && userMatches(key, notValues, user) ? "notValues" : undefined;
  }
  const value = read(conditionValue(key, input));
  switch (key.is) {
    case "source.ip":
    case "remote.ip":
    case "destination.ip":
      return blockMiss(values, notValues, value ?? "");
    case "header":
      return (
        input.request &&
        headerMiss(values, notValues, value, repeatedValues(input.request, key.name, value), action)
      );
    case "source.namespace":
      return valueMiss(values, notValues, value, matchesAnywhere);
    case "source.serviceAccount":
      return valueMiss(values, notValues, value, matchesExactly);
    default:
      return valueMiss(values, notValues, value);
  }
}

/**
 * An app may read any one line of a repeated header, or the lines joined (ADR 101). An ALLOW
 * condition must hold for each of these values, and a DENY condition for one of them.
 */
function headerMiss(
  values: Patterns | undefined,
  notValues: Patterns | undefined,
  joined: string | undefined,
  lines: readonly string[] | undefined,
  action: Action,
): ConditionClause | undefined {
  if (lines === undefined) return valueMiss(values, notValues, joined, matchesPresent);
  // Finding and joining a line costs more than comparing it.
  matchingSteps.total += 4 * lines.length;
  const misses = [joined, ...lines].map((value) =>
    valueMiss(values, notValues, value, matchesPresent),
  );
  if (action === "deny" && misses.includes(undefined)) return undefined;
  return misses.find((miss) => miss !== undefined);
}

function userMatches(
  key: ConditionMatch["key"],
  patterns: Patterns,
  user: EndUser | undefined,
): boolean {
  if (user === undefined) return false;
  if (key.is !== "claim") return isAnyPrincipal(patterns, user);
  return claimMatches(claimAt(user.claims, key.path), (text) =>
    matchesAny(patterns, text, matchesPattern),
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
      return key.name === AUTHORITY
        ? request && comparedHost(request.authority)
        : request?.header(key.name);
    case "source.ip":
      return caller.address;
    case "remote.ip":
      return clientAddress(input);
    case "source.principal":
      return principalOf(caller.identity);
    case "source.namespace":
      return namespaceOf(caller.identity);
    case "source.serviceAccount":
      return accountOf(caller.identity);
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

/**
 * HTTP/2's name for the host. Hosts are case-insensitive (RFC 9110 4.2.3), so policies are compiled
 * to lower case.
 */
export const AUTHORITY = ":authority";

function blockMiss(
  values: Patterns | undefined,
  notValues: Patterns | undefined,
  address: string,
): ConditionClause | undefined {
  if (isOutside(values, address)) return "values";
  return isInside(notValues, address) ? "notValues" : undefined;
}

function valueMiss(
  values: Patterns | undefined,
  notValues: Patterns | undefined,
  value: string | undefined,
  matches: Matcher = matchesPattern,
): ConditionClause | undefined {
  if (!isAnyOf(values, value, matches)) return "values";
  return isExcludedBy(notValues, value, matches) ? "notValues" : undefined;
}

/** Without a list everything matches. An absent value matches no pattern, not even `*`. */
const isAnyOf = (
  wanted: Patterns | undefined,
  value: string | undefined,
  matches: Matcher = matchesPattern,
): boolean => wanted === undefined || (value !== undefined && matchesAny(wanted, value, matches));

const isExcludedBy = (
  unwanted: Patterns | undefined,
  value: string | undefined,
  matches: Matcher = matchesPattern,
): boolean => unwanted !== undefined && value !== undefined && matchesAny(unwanted, value, matches);

function matchesAny(patterns: Patterns, value: string, matches: Matcher): boolean {
  for (const pattern of patterns) {
    matchingSteps.total += stepsToRead(pattern);
    if (matches(pattern, value)) return true;
  }
  return false;
}

export function barePath(path: string): string {
  const query = path.indexOf("?");
  return query < 0 ? path : path.slice(0, query);
}

const isOutside = (blocks: Patterns | undefined, address: string): boolean =>
  blocks !== undefined && !blocksOf(blocks).has(address);
const isInside = (blocks: Patterns | undefined, address: string): boolean =>
  blocks !== undefined && blocksOf(blocks).has(address);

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
