// Finds the values of policy rules that no request can match. Istio accepts them, and a DENY rule
// with such a value protects nothing. The checks belong to whole objects, because agents derive
// the forms of values from the fields' schemas, and must still enforce a stored rule as written.

import { AUTHORITY_KEY, hasBraces } from "#agent/api/schema/policy-values.ts";
import type { Report } from "#agent/api/schema/schema-parts.ts";
import { GROUP_PREFIX, USER_IDENTITY, USER_PREFIX } from "./user-principals.ts";

/** Returns why no request can match the pattern, or undefined. */
type Check = (pattern: string) => string | undefined;
type Fields = Readonly<Record<string, unknown>>;

/** For a rule's `source` or `operation`. */
export function rejectUnmatchableFields(given: Fields, report: Report): void {
  for (const [field, check] of Object.entries(CHECK_OF_FIELD))
    checkLists(given, field, check, report);
}

export function rejectUnmatchableCondition(given: Fields & { key: string }, report: Report): void {
  const reason = unmatchableKey(given.key);
  if (reason !== undefined) report(reason, "key");
  const ofText = given.key.startsWith("request.") ? unmatchableText : undefined;
  checkLists(given, "values", CHECK_OF_KEY.get(given.key.toLowerCase()) ?? ofText, report);
}

/** Checks a field, such as `ports`, and its negation, such as `notPorts`. */
function checkLists(given: Fields, field: string, check: Check | undefined, report: Report): void {
  const negated = `not${field.charAt(0).toUpperCase()}${field.slice(1)}`;
  if (given[field] === undefined && given[negated] === undefined) return;
  const listOf = (name: string): readonly unknown[] => [given[name] ?? []].flat();
  for (const name of [field, negated])
    listOf(name).forEach((pattern, i) => {
      const reason = typeof pattern === "string" && pattern !== "" ? check?.(pattern) : undefined;
      if (reason !== undefined) report(reason, name, i);
    });
  const [wanted, excluded] = [new Set(listOf(field)), new Set(listOf(negated))];
  if (wanted.size > 0 && (excluded.has("*") || wanted.isSubsetOf(excluded)))
    report(never(`${negated} excludes all of them`), field);
}

/** The text that a pattern compares. Only one `*`, at the start or else at the end, is a wildcard. */
const literalOf = (pattern: string): string => pattern.replace(/^\*|\*$/, "");
const never = (advice: string): string => `can never match: ${advice}`;

const wildcard: Check = (pattern) =>
  literalOf(pattern).includes("*")
    ? never("a pattern has one `*`, at its start or at its end")
    : undefined;

/** A header or claim may contain a `*`, as Accept does. A word between two is meant as a substring. */
const unmatchableText: Check = (pattern) =>
  /^\*.*\w\*$/.test(pattern) ? wildcard(pattern) : undefined;

/** The parsers reject lower-case methods (ADR 23). */
const unmatchableMethod: Check = (pattern) =>
  /^[A-Z0-9_.*-]+$/.test(pattern)
    ? wildcard(pattern)
    : never("write one method in upper case, such as GET");

const unmatchableHost: Check = (pattern) =>
  /[\s/?#@,]/.test(pattern)
    ? never("write one host, without a scheme or a path")
    : wildcard(pattern);

const unmatchablePath: Check = (pattern) => {
  if (hasBraces(pattern)) return undefined; // the schema checks templates
  if (!/^[/*]/.test(pattern)) return never("a path begins with `/`");
  if (/[?#]/.test(pattern)) return never("policies see a path without its query and fragment");
  if (/\/\.\.?\//.test(pattern)) return never("policies see a path without `.` and `..` segments");
  if (/\s/.test(pattern)) return never("write a space as %20");
  return wildcard(pattern) === undefined
    ? undefined
    : "has a `*` that is no wildcard: write one `*` at the start or the end, `{*}` for one segment, or `{**}` for several";
};

const PRINCIPAL = /^[^/\s]+\/ns\/[^/\s]+\/sa\/[^/\s]+$/;

/** A partner's paths are free. Without a scheme or a dot, the text is more likely NAMESPACE/ACCOUNT. */
const FREE_PATH =
  /^(?:spiffe:\/\/[a-z0-9._-]+|(?!(?:cluster|mesh)\.local\/)[a-z0-9_-]+\.[a-z0-9._-]+)(?!\/ns\/[^/]*(?:\/sa)?$)(?:\/[\w.-]+)+$/;

/** A SPIFFE ID as `principals` accepts it: without its scheme, unless it needs one. */
export function writtenPrincipal(identity: string): string {
  const bare = identity.replace(/^spiffe:\/\//, "");
  return PRINCIPAL.test(bare) || FREE_PATH.test(bare) || !FREE_PATH.test(identity)
    ? bare
    : identity;
}

const unmatchablePrincipal: Check = (given) => {
  const pattern = given.replace(/^spiffe:\/\//, "");
  const isGroup = pattern.startsWith(GROUP_PREFIX) && pattern !== GROUP_PREFIX;
  if (pattern.includes("*") || isGroup || USER_IDENTITY.test(pattern)) return wildcard(pattern);
  if (pattern.startsWith(USER_PREFIX))
    return never("write the name as `meshctl auth whoami` shows it");
  return PRINCIPAL.test(pattern) || FREE_PATH.test(given)
    ? undefined
    : never(
        "write TRUST_DOMAIN/ns/NAMESPACE/sa/ACCOUNT, user:NAME, group:NAME or spiffe://PARTNER/PATH",
      );
};

const unmatchableNamespace: Check = (pattern) =>
  /[A-Z\s/,]/.test(pattern) ? never("write one namespace, in lower case") : undefined;

const unmatchableUser: Check = (pattern) =>
  /\/|^\*|\*$/.test(pattern) ? undefined : never("write ISSUER/SUBJECT, or */SUBJECT");

/** Istio's sidecars send `outbound_.PORT_.SUBSET_.HOST` as the SNI of their own mTLS. */
const unmatchableServerName: Check = (pattern) => {
  if (/^outbound[_|]|_\./.test(pattern))
    return "is a server name of Istio's own mTLS, and never matches: connection.sni is the name in the app's TLS. Select the service by targetRefs, or its port by `to.operation.ports`";
  return (
    unmatchableHost(pattern) ??
    (pattern.includes(":") ? never("a server name has no port") : undefined)
  );
};

const CHECK_OF_FIELD = {
  principals: unmatchablePrincipal,
  namespaces: unmatchableNamespace,
  requestPrincipals: unmatchableUser,
  serviceAccounts: undefined,
  trustDomains: undefined,
  ipBlocks: undefined,
  remoteIpBlocks: undefined,
  hosts: unmatchableHost,
  ports: undefined,
  methods: unmatchableMethod,
  paths: unmatchablePath,
};

/** By the key of a condition, in lower case. */
const CHECK_OF_KEY: ReadonlyMap<string, Check> = new Map([
  ["source.principal", unmatchablePrincipal],
  ["source.namespace", unmatchableNamespace],
  ["request.auth.principal", unmatchableUser],
  ["connection.sni", unmatchableServerName],
  ["request.headers[host]", unmatchableHost],
  [AUTHORITY_KEY, unmatchableHost],
]);

const BY_ADDRESS = "Match the client's address with `remoteIpBlocks` or the key `remote.ip`";
const BY_IDENTITY = "Match the client with `principals` or the key `source.principal`";
/** Istio's policies see these headers, because Envoy writes them first. The values are the advice. */
const ENVOY_HEADERS = new Map([
  ["x-envoy-external-address", BY_ADDRESS],
  ["x-envoy-internal", BY_ADDRESS],
  ["x-envoy-peer-metadata", BY_IDENTITY],
  ["x-envoy-peer-metadata-id", BY_IDENTITY],
  ["x-envoy-attempt-count", "Limit retries in the route"],
  [
    "x-forwarded-client-cert",
    `${BY_IDENTITY}, or check the header in the app or an ext_authz provider`,
  ],
]);

const unmatchableKey: Check = (key) => {
  const [, name = ""] = /^request\.headers\[(.*)\]$/.exec(key) ?? [];
  const advice = ENVOY_HEADERS.get(name.toLowerCase().replaceAll("_", "-"));
  return (
    advice && `is a header that Envoy writes for its policies, but the agent does not. ${advice}`
  );
};
