// Evaluates compiled RateLimits of both scopes: the bucket that a request uses, and a limit's
// description.
import { networkOf } from "#agent/base/net/ip-text.ts";
import type { ConditionMatch, OperationMatch } from "#agent/policy/authorization-rules.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { conditionMatches } from "#agent/policy/authz/clauses.ts";
import { clientAddress } from "#agent/policy/authz/client-address.ts";
import { claimAt, type EndUser, isNumberClaim } from "#agent/policy/end-user.ts";
import type { RateLimit } from "#agent/policy/local-workload.ts";
import { coversHost } from "#agent/policy/match/hosts.ts";
import { otherValues, type RequestView } from "#agent/policy/request-view.ts";

/** Only this much of a value distinguishes clients, because hashing time grows with length. */
const VALUE_CHARS_MAX = 256;
/** The end of a longer value also counts, because the JWTs of one issuer start alike. */
const END_CHARS = 64;

/** The lines of a bucket's key, in order. */
export const KEY_PARTS = ["identity", "address", "claim", "issuer", "header"] as const;

/**
 * Returns one line for each of KEY_PARTS: `=VALUE`, or empty without a value. Empty for a limit
 * with one bucket. The key can hold a secret, so it must not be logged or leave the host.
 */
export function bucketKey(limit: RateLimit, input: AuthzInput): string {
  const { byIdentity, byAddress, byClaim, byHeader } = limit;
  if (!byIdentity && (byAddress ?? byClaim ?? byHeader) === undefined) return "";
  const { caller, request } = input;
  const identity = byIdentity && caller.identity !== undefined ? `=${caller.identity}` : "";
  const address = byAddress && networkOf(clientAddress(input));
  const claim = byClaim && claimText(request?.user, byClaim);
  const issuer = claim === undefined ? undefined : claimText(request?.user, ISSUER);
  const header = byHeader === undefined ? undefined : request && onlyValue(request, byHeader);
  return `${identity}\n${line(address)}\n${line(claim)}\n${line(issuer)}\n${line(header)}`;
}

/** Evaluates a limit's `when` like that of a DENY rule, so a repeated header does not avoid the limit. */
export const meetsConditions = (when: readonly ConditionMatch[], input: AuthzInput): boolean =>
  input.request !== undefined &&
  when.every((condition) => conditionMatches(condition, input, "deny"));

const ISSUER = ["iss"];

function line(value: string | undefined): string {
  if (value === undefined) return "";
  if (value.length <= VALUE_CHARS_MAX + END_CHARS) return `=${value}`;
  return `=${value.slice(0, VALUE_CHARS_MAX)}${value.slice(-END_CHARS)}`;
}

/** A claim of the verified token. Undefined unless it is a number, or a string of one line. */
export function claimText(user: EndUser | undefined, path: readonly string[]): string | undefined {
  const value = user && claimAt(user.claims, path);
  if (typeof value === "string") return value.includes("\n") ? undefined : value;
  return isNumberClaim(value) ? JSON.stringify(value) : undefined;
}

/**
 * Undefined if the header is absent or repeated. Apps differ in which line they read, so a further
 * line must not select a new bucket.
 */
export function onlyValue(request: RequestView, name: string): string | undefined {
  const value = request.header(name);
  return otherValues(request, name, value) === undefined ? value : undefined;
}

/** True for an inbound limit, and for an outbound limit that names this service. */
export function coversService({ outboundHosts }: RateLimit, host: string | undefined): boolean {
  if (outboundHosts === undefined) return true;
  return host !== undefined && outboundHosts.some((pattern) => coversHost(pattern, host));
}

/** True if the operation can match a datagram, which has no method, path or host. */
export const namesPortsOnly = ({ ports: _, notPorts: __, ...rest }: OperationMatch): boolean =>
  Object.values(rest).every((clause) => clause === undefined);

/** For example "10 requests in 1000 ms, 10 at once on all hosts together". */
export const rateText = ({ requests, perMs, burst, mesh, isDryRun }: RateLimit): string =>
  `${requests} ${mesh?.costHeader === undefined ? "requests" : "tokens"} in ${perMs} ms, ${burst} at once${mesh ? " on all hosts together" : ""}${isDryRun ? " (dry run)" : ""}`;
