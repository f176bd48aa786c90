// Evaluates one AuthorizationPolicy rule for a recorded call. The agent's own matchers decide each
// clause whose attribute is recorded, and the other clauses are unknown.
import { unreachable } from "#agent/base/assert.ts";
import type {
  AuthorizationRule,
  ConditionMatch,
  OperationMatch,
  Patterns,
  SourceMatch,
} from "#agent/policy/authorization-rules.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import {
  type Action,
  AUTHORITY,
  conditionMiss,
  needsHttp,
  operationMiss,
  sourceMiss,
} from "#agent/policy/authz/clauses.ts";
import { FORWARDED_FOR } from "#agent/policy/authz/client-address.ts";
import { matchesPath } from "#agent/policy/authz/patterns.ts";
import {
  and,
  every,
  type KnownConnection,
  type KnownRequest,
  not,
  type PathPattern,
  some,
  type Truth,
} from "./known-call.ts";

export interface ReplayInput extends AuthzInput {
  readonly connection: KnownConnection;
  readonly request: KnownRequest | undefined;
}

export function ruleTruth(rule: AuthorizationRule, input: ReplayInput, action: Action): Truth {
  if (action === "allow" && input.request === undefined && needsHttp(rule)) return false;
  const from = rule.from.length === 0 || some(rule.from, (source) => sourceTruth(source, input));
  if (from === false) return false;
  const to = rule.to.length === 0 || some(rule.to, (operation) => operationTruth(operation, input));
  if (to === false) return false;
  const when = every(
    rule.when,
    (one) =>
      missing(attributeOf(one), input, one.key) ?? conditionMiss(one, input, action) === undefined,
  );
  return and(and(from, to), when);
}

type Rules = readonly AuthorizationRule[];
const clientRules = new WeakMap<KnownConnection, Map<Rules, Rules>>();

/** Omits the rules for other identities, once for all calls of a connection. */
export function rulesForClient(rules: Rules, input: ReplayInput): Rules {
  const cache = clientRules.get(input.connection) ?? new Map<Rules, Rules>();
  const cached = input.connection.mayChangeIdentity ? rules : cache.get(rules);
  if (cached !== undefined) return cached;
  const mayMatch = (source: SourceMatch): boolean =>
    clausesOf(source).every(
      ({ reads, match }) => reads !== "source.principal" || !sourceMiss(match, input),
    );
  const found = rules.filter(({ from }) => from.length === 0 || from.some(mayMatch));
  clientRules.set(input.connection, cache.set(rules, found));
  return found;
}

type Attribute = ConditionMatch["key"]["is"] | "method" | "host";

/** The attribute that each clause reads. A new clause does not compile without an entry. */
const READS: Record<
  Exclude<keyof SourceMatch | keyof OperationMatch, "paths" | "notPaths">,
  Attribute
> = {
  principals: "source.principal",
  notPrincipals: "source.principal",
  namespaces: "source.principal",
  notNamespaces: "source.principal",
  serviceAccounts: "source.principal",
  notServiceAccounts: "source.principal",
  trustDomains: "source.principal",
  notTrustDomains: "source.principal",
  requestPrincipals: "claim",
  notRequestPrincipals: "claim",
  ipBlocks: "source.ip",
  notIpBlocks: "source.ip",
  remoteIpBlocks: "remote.ip",
  notRemoteIpBlocks: "remote.ip",
  ports: "destination.port",
  notPorts: "destination.port",
  methods: "method",
  notMethods: "method",
  hosts: "host",
  notHosts: "host",
};

const attributeOf = ({ key }: ConditionMatch): Attribute =>
  key.is === "header" && key.name === AUTHORITY ? "host" : key.is;

export const IDENTITY = "the client's identity after the change";
const when = (isMissing: boolean | undefined, name: string) => (isMissing ? name : undefined);

/** Names the attribute if the record lacks it. */
function missing(
  attribute: Attribute,
  input: ReplayInput,
  key?: ConditionMatch["key"],
): string | undefined {
  const { connection, request, destination } = input;
  switch (attribute) {
    case "source.principal":
    case "source.namespace":
    case "source.serviceAccount":
    case "source.trustDomain":
      return when(connection.mayChangeIdentity, IDENTITY);
    case "remote.ip":
      return destination.trustedProxies !== undefined && request?.mayHaveHeader(FORWARDED_FOR)
        ? `the header ${FORWARDED_FOR}`
        : missing("source.ip", input);
    case "source.ip":
      return when(connection.source === undefined, "the client's address");
    case "destination.ip":
      return when(connection.destination === undefined, "the dialled address");
    case "destination.port":
      return undefined;
    case "connection.sni":
      return when(connection.serverName === undefined, "the SNI");
    case "claim":
    case "request.auth.principal":
      return when(request && request.tokenRules.length > 0, "the token");
    case "method":
      return when(request && request.recorded.method === undefined, "the method");
    case "host":
      return when(request && request.recorded.authority === undefined, "the host");
    case "header":
      return key?.is === "header"
        ? when(request?.mayHaveHeader(key.name), `the header ${key.name}`)
        : undefined;
    default:
      return unreachable(attribute);
  }
}

type Clause = { readonly reads: Attribute; readonly match: SourceMatch & OperationMatch };
const splitMatches = new WeakMap<object, readonly Clause[]>();

/** Splits a match into matches of one clause each, without the paths. */
function clausesOf(match: SourceMatch | OperationMatch): readonly Clause[] {
  const known = splitMatches.get(match);
  if (known !== undefined) return known;
  const clauses = Object.entries(match)
    .filter(([name, value]) => value !== undefined && name in READS)
    .map(([name, value]) => ({
      reads: READS[name as keyof typeof READS],
      match: { [name]: value },
    }));
  splitMatches.set(match, clauses);
  return clauses;
}

const sourceTruth = (source: SourceMatch, input: ReplayInput): Truth =>
  every(
    clausesOf(source),
    ({ reads, match }) => missing(reads, input) ?? sourceMiss(match, input) === undefined,
  );

function operationTruth(operation: OperationMatch, input: ReplayInput): Truth {
  const { request } = input;
  const others = every(
    clausesOf(operation),
    ({ reads, match }) => missing(reads, input) ?? operationMiss(match, input) === undefined,
  );
  if (others === false || request === undefined) return others;
  const isAnyOf = (patterns: Patterns): Truth =>
    some(patterns, (one) => request.matchesPath(literalsOf(one), (path) => matchesPath(one, path)));
  const { paths, notPaths = [] } = operation;
  return and(others, and(paths === undefined || isAnyOf(paths), not(isAnyOf(notPaths))));
}

function literalsOf(pattern: string): PathPattern {
  if (pattern.includes("{*")) {
    const [head = "", tail] = pattern.split("{**}");
    return { head, tail };
  }
  if (pattern.startsWith("*")) return { head: "", tail: pattern.slice(1) };
  return pattern.endsWith("*") ? { head: pattern.slice(0, -1), tail: "" } : { head: pattern };
}
