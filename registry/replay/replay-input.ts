// States which attributes of a recorded call are unknown to its authorization.
import { unreachable } from "#agent/base/assert.ts";
import type { AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import { AUTHORITY, isAppended } from "#agent/policy/authz/clauses.ts";
import { FORWARDED_FOR } from "#agent/policy/authz/client-address.ts";
import {
  type Attribute,
  alternativesTruth,
  type PartialCall,
} from "#agent/policy/authz/partial-call.ts";
import { matchesPath as matches, matchesFoldedPath } from "#agent/policy/authz/patterns.ts";
import type { Truth } from "#agent/policy/authz/truth.ts";
import type { KnownConnection, KnownRequest, PathPattern } from "./known-call.ts";

export interface ReplayInput extends PartialCall {
  readonly connection: KnownConnection;
  readonly request: KnownRequest | undefined;
}

type Rules = readonly AuthorizationRule[];
const clientRules = new WeakMap<KnownConnection, Map<Rules, Rules>>();

/** Omits the rules for other identities, once for all calls of a connection. */
export function candidates(this: ReplayInput, rules: Rules): Rules {
  const cache = clientRules.get(this.connection) ?? new Map<Rules, Rules>();
  const cached = this.connection.mayChangeIdentity ? rules : cache.get(rules);
  if (cached !== undefined) return cached;
  const identityOnly: PartialCall = {
    ...this,
    missing: ({ is }) => when(is === "source.ip" || !is.startsWith("source."), is),
  };
  const found = rules.filter(({ from }) => alternativesTruth(from, identityOnly) !== false);
  clientRules.set(this.connection, cache.set(rules, found));
  return found;
}

export const IDENTITY = "the client's identity after the change";
const when = (isMissing: boolean | undefined, name: string) => (isMissing ? name : undefined);

/** Names the attribute if the record lacks it. */
export function missing(this: ReplayInput, attribute: Attribute): string | undefined {
  const { connection, request, destination } = this;
  switch (attribute.is) {
    case "source.principal":
    case "source.namespace":
    case "source.serviceAccount":
    case "source.trustDomain":
      return when(connection.mayChangeIdentity, IDENTITY);
    case "remote.ip":
      return destination.trustedProxies !== undefined && request?.mayHaveHeader(FORWARDED_FOR)
        ? `the header ${FORWARDED_FOR}`
        : missing.call(this, { is: "source.ip" });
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
    case "path":
      return when(request && !request.isExact, "the path");
    case "header": {
      const { name } = attribute;
      if (name === AUTHORITY)
        return when(request && request.recorded.authority === undefined, "the host");
      if (request?.mayHaveHeader(name)) return `the header ${name}`;
      return request && isAppended(name, destination)
        ? missing.call(this, { is: "source.ip" })
        : undefined;
    }
    default:
      return unreachable(attribute);
  }
}

export function matchesPath(this: ReplayInput, written: string, restricts: boolean): Truth {
  const pattern = this.reading?.readPattern(written) ?? written;
  const matcher = restricts ? matchesFoldedPath : matches;
  return this.request?.matchesPath(literalsOf(pattern), (path) => matcher(pattern, path)) ?? false;
}

function literalsOf(pattern: string): PathPattern {
  if (pattern.includes("{*")) {
    const [head = "", tail] = pattern.split("{**}");
    return { head, tail };
  }
  if (pattern.startsWith("*")) return { head: "", tail: pattern.slice(1) };
  return pattern.endsWith("*") ? { head: pattern.slice(0, -1), tail: "" } : { head: pattern };
}
