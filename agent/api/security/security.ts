// Schemas of security.istio.io PeerAuthentication (mTLS modes) and AuthorizationPolicy (access
// control).
// https://istio.io/latest/docs/reference/config/security/authorization-policy/
import * as z from "zod";
import {
  AUTHORITY_KEY,
  CLAIM_CAPABILITY,
  conditionCapability,
  HEADER_CAPABILITY,
  hasBraces,
  isAccountText,
  isPathTemplate,
  isPortText,
} from "#agent/api/schema/policy-values.ts";
import {
  across,
  asciiReason,
  cidr,
  fields,
  labels,
  nonEmpty,
  nonEmptyList,
  type Report,
} from "#agent/api/schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "#agent/api/schema/target-refs.ts";
import { rejectUnmatchableCondition, rejectUnmatchableFields } from "./unmatchable.ts";

export const selector = fields({
  matchLabels: labels.optional().describe("The workload must have all of these labels."),
})
  .optional()
  .describe(
    "Workloads in this namespace that the resource applies to. In the root namespace, it selects in all namespaces. Default: all.",
  );

const mutualTls = fields({
  mode: z
    .enum(["UNSET", "DISABLE", "PERMISSIVE", "STRICT"])
    .optional()
    .describe(
      "STRICT: only mTLS. PERMISSIVE: mTLS and plaintext. DISABLE: clients send plaintext. UNSET: inherited from the wider policy, or PERMISSIVE if there is none.",
    ),
});

export const peerAuthenticationSpec = fields({
  selector,
  mtls: mutualTls.optional().describe("mTLS mode for incoming connections."),
  portLevelMtls: z
    .record(z.string(), mutualTls)
    .meta({ refersTo: "workloadPort" })
    .optional()
    .describe(
      "mTLS modes for individual ports, keyed by the port that the app listens on. Needs a selector.",
    ),
}).check(
  across((spec, report) => {
    if (spec.portLevelMtls === undefined) return;
    if (Object.keys(spec.selector?.matchLabels ?? {}).length === 0)
      report("needs a selector with matchLabels", "portLevelMtls");
    if (Object.keys(spec.portLevelMtls).length === 0) report("must not be empty", "portLevelMtls");
    for (const name of Object.keys(spec.portLevelMtls))
      if (!isPortText(name)) report("must be a port from 1 to 65535", "portLevelMtls", name);
  }),
);
export type PeerAuthenticationSpec = z.infer<typeof peerAuthenticationSpec>;

const patterns = nonEmptyList(nonEmpty);
const principals = patterns.meta({ refersTo: "principal" });
const namespaces = patterns.meta({ refersTo: "namespace" });
const portTexts = nonEmptyList(
  z.string().refine(isPortText, { error: 'must be a port from 1 to 65535 as text, such as "80"' }),
).meta({ refersTo: "workloadPort" });
const accounts = nonEmptyList(
  z.string().refine(isAccountText, {
    error: "must be ACCOUNT or NAMESPACE/ACCOUNT, without `*`",
  }),
).meta({ refersTo: "account" });
const isTrustDomain = (pattern: string): boolean => /^(?:\*?[^*/]*|[^*/]*\*)$/.test(pattern);
const TRUST_DOMAIN =
  "must be a trust domain without `/`, and with at most one `*` at its start or end";
const trustDomains = nonEmptyList(nonEmpty.refine(isTrustDomain, { error: TRUST_DOMAIN }));
const ascii = nonEmpty.check(
  across((value, report) => {
    const reason = asciiReason(value);
    if (reason !== undefined) report(reason);
  }),
);
const hosts = nonEmptyList(ascii);
const paths = nonEmptyList(
  ascii.refine((v) => !hasBraces(v) || isPathTemplate(v), {
    error:
      "is not a valid path template: write `{*}` for one whole segment, and `{**}` for any number of them, after which neither may follow",
  }),
);

const notEmptyObject = (given: object, report: Report): void => {
  if (Object.keys(given).length === 0)
    report("must not be empty: it would match everything; remove it if that is intended");
};

const source = fields({
  principals: principals
    .optional()
    .describe(
      "Identities without `spiffe://`: `TRUST_DOMAIN/ns/NAMESPACE/sa/ACCOUNT`, exact, `prefix*`, `*suffix` or `*` (any authenticated client). A partner's path is free, as in `acme.example/billing`, and needs `spiffe://` if the partner's name has no dot. For `meshctl port-forward`: `user:NAME` or `group:NAME`. In an ALLOW policy, no pattern matches a user, and only one that begins with a partner's name matches its callers. See docs/tasks/port-forward.md.",
    ),
  notPrincipals: principals.optional().describe("None of these identities."),
  namespaces: namespaces.optional().describe("Namespaces of the caller's identity."),
  notNamespaces: namespaces.optional().describe("None of these namespaces."),
  requestPrincipals: patterns
    .optional()
    .describe(
      "End users from a verified token: `ISSUER/SUBJECT`, exact, `prefix*`, `*suffix` or `*` (any valid token). Needs a RequestAuthentication or an OIDCAuthentication.",
    ),
  notRequestPrincipals: patterns
    .optional()
    .describe("None of these end users. `*`: requests without a valid token."),
  serviceAccounts: accounts
    .optional()
    .describe(
      "Service accounts in any trust domain: `NAMESPACE/ACCOUNT`, or `ACCOUNT` in the policy's namespace. Patterns are not allowed.",
    ),
  notServiceAccounts: accounts.optional().describe("None of these service accounts."),
  trustDomains: trustDomains.optional().describe("Trust domains of the caller's identity."),
  notTrustDomains: trustDomains.optional().describe("None of these trust domains."),
  ipBlocks: nonEmptyList(cidr).optional().describe("Addresses the connection comes from."),
  notIpBlocks: nonEmptyList(cidr).optional().describe("None of these addresses."),
  remoteIpBlocks: nonEmptyList(cidr)
    .optional()
    .describe(
      "Original client addresses, as reported by the proxies that the Workload trusts (`numTrustedProxies`). By default it trusts none, and this equals `ipBlocks`.",
    ),
  notRemoteIpBlocks: nonEmptyList(cidr).optional().describe("None of these addresses."),
}).check(
  across((given, report) => {
    notEmptyObject(given, report);
    rejectUnmatchableFields(given, report);
    const other = (["principals", "notPrincipals", "namespaces", "notNamespaces"] as const).find(
      (name) => given[name] !== undefined,
    );
    for (const name of ["serviceAccounts", "notServiceAccounts"] as const)
      if (other !== undefined && given[name] !== undefined)
        report(`must not be set together with ${other}: write the accounts as principals`, name);
  }),
);

export const operation = fields({
  hosts: hosts
    .optional()
    .describe("Host header, case-insensitive. HTTP only, like methods and paths."),
  notHosts: hosts.optional().describe("None of these hosts."),
  ports: portTexts.optional().describe("Port the app listens on."),
  notPorts: portTexts.optional().describe("None of these ports."),
  methods: patterns.optional().describe("HTTP methods, in upper case."),
  notMethods: patterns.optional().describe("None of these methods."),
  paths: paths
    .optional()
    .describe(
      "Path without its query, normalised: exact, `prefix*`, `*suffix` or `*`. Or a template: `{*}` is one whole segment, `{**}` any text, so that `/a/{**}` matches `/a/` and `/a/b/c`, but not `/a`.",
    ),
  notPaths: paths.optional().describe("None of these paths."),
}).check(across(notEmptyObject), across(rejectUnmatchableFields));

const KEYS = [
  "source.ip",
  "remote.ip",
  "source.namespace",
  "source.serviceAccount",
  "source.trustDomain",
  "source.principal",
  "destination.ip",
  "destination.port",
  "connection.sni",
  "request.auth.principal",
  "request.auth.audiences",
  "request.auth.presenter",
  AUTHORITY_KEY,
];
const KEYS_NOT_YET = /^experimental\..+$/;

export const condition = fields({
  key: z
    .string()
    .check(across(knownKey))
    .describe(
      "One of `request.headers[NAME]` (`:authority` is the host, case-insensitive), `source.ip`, `remote.ip` (the original client, see `remoteIpBlocks`), `source.namespace`, `source.serviceAccount`, `source.trustDomain`, `source.principal`, `destination.ip` (the address that the client dialled), `destination.port` or `connection.sni`. The SNI is available only at gateways, and on TLS or HTTPS ports whose app terminates TLS. From a verified token: `request.auth.principal` (like requestPrincipals), `request.auth.audiences`, `request.auth.presenter` (`azp`) or `request.auth.claims[NAME]`, with `[A][B]` for claim B inside A. A claim must be a string, or a list in which one string matches. For a repeated header, each line and the lines joined by commas count as values: an ALLOW condition must hold for all of them, and any other for one.",
    ),
  values: patterns.optional().describe("Any of these must match."),
  notValues: patterns.optional().describe("None of these may match."),
}).check(
  across((given, report) => {
    if ((given.values ?? given.notValues) === undefined)
      report("must have values or notValues or both");
    rejectUnmatchableCondition(given, report);
    if (given.key.endsWith(".ip"))
      checkAll(given, report, isBlock, "must be an IP address or block");
    if (given.key === "destination.port") checkAll(given, report, isPortText, "must be a port");
    if (given.key === "source.trustDomain") checkAll(given, report, isTrustDomain, TRUST_DOMAIN);
    if (given.key === "source.serviceAccount")
      checkAll(given, report, isAccountText, "must be ACCOUNT or NAMESPACE/ACCOUNT, without `*`");
  }),
);

const isBlock = (v: string): boolean => cidr.safeParse(v).success;

function knownKey(key: string, report: Report): void {
  if (
    KEYS.includes(key) ||
    [HEADER_CAPABILITY, CLAIM_CAPABILITY].includes(conditionCapability(key))
  )
    return;
  if (KEYS_NOT_YET.test(key)) report(`\`${key}\` is not supported yet`);
  else if (key.startsWith("request.headers[:"))
    report("is a pseudo-header: match methods or paths in an operation");
  else report(`must be request.headers[NAME], ${CLAIM_CAPABILITY}, ${KEYS.join(", ")}`);
}

type Condition = { values?: string[] | undefined; notValues?: string[] | undefined };
function checkAll(
  given: Condition,
  report: Report,
  isRight: (v: string) => boolean,
  reason: string,
): void {
  for (const list of ["values", "notValues"] as const)
    given[list]?.forEach((v, i) => {
      if (!isRight(v)) report(reason, list, i);
    });
}

const rule = fields({
  from: nonEmptyList(fields({ source: source.describe("All specified fields must match.") }))
    .optional()
    .describe("Sources of the request. Any entry may match. Default: any source."),
  to: nonEmptyList(fields({ operation: operation.describe("All specified fields must match.") }))
    .optional()
    .describe("Operations of the request. Any entry may match. Default: any operation."),
  when: nonEmptyList(condition)
    .meta({ refersTo: "condition" })
    .optional()
    .describe("Further conditions. All must match. Default: none."),
});

export const authorizationPolicySpec = fields({
  selector,
  targetRefs,
  action: z
    .enum(["ALLOW", "DENY", "AUDIT", "CUSTOM"])
    .optional()
    .describe(
      "CUSTOM policies are evaluated first, then DENY, then ALLOW. CUSTOM sends matching requests to external authorization (ext_authz), which can deny them but cannot override other policies. Once a workload has an ALLOW policy, only requests that match one pass. AUDIT only logs and counts matches. Default ALLOW.",
    ),
  provider: fields({
    name: nonEmpty.describe(
      "Name of an entry in the MeshConfig's `extensionProviders`. If it does not exist, matching requests are denied.",
    ),
  })
    .optional()
    .describe("The external authorization provider of a CUSTOM policy."),
  rules: z
    .array(rule)
    .max(512)
    .optional()
    .describe(
      "Any rule may match. An ALLOW policy without rules allows nothing. The empty rule `{}` matches everything.",
    ),
}).check(
  across((spec, report) => {
    checkSelectorOrTargets(spec, report);
    const { action, provider } = spec;
    if (action === "CUSTOM" && provider === undefined)
      report("is missing: a CUSTOM policy must name its ext_authz provider", "provider");
    if (action !== "CUSTOM" && provider !== undefined)
      report("is for policies of action CUSTOM only", "provider");
    if ((action === "DENY" || action === "CUSTOM") && !spec.rules?.length)
      report(
        `is empty, so this ${action} policy matches nothing: write \`[{}]\` to match everything`,
        "rules",
      );
    if (action === "CUSTOM") rejectTokenClauses(spec.rules ?? [], report);
  }),
);

const BEFORE_TOKENS =
  "cannot be used in a CUSTOM policy, which runs before tokens are verified: move it to an ALLOW or DENY policy";

function rejectTokenClauses(rules: readonly AuthorizationRuleSpec[], report: Report): void {
  rules.forEach(({ from = [], when = [] }, i) => {
    from.forEach(({ source }, j) => {
      for (const name of ["requestPrincipals", "notRequestPrincipals"] as const)
        if (source?.[name] !== undefined)
          report(BEFORE_TOKENS, "rules", i, "from", j, "source", name);
    });
    when.forEach(({ key }, j) => {
      if (key.startsWith("request.auth.")) report(BEFORE_TOKENS, "rules", i, "when", j, "key");
    });
  });
}

export type AuthorizationPolicySpec = z.infer<typeof authorizationPolicySpec>;
export type AuthorizationRuleSpec = z.infer<typeof rule>;

export const peerAuthenticationSchema = {
  spec: peerAuthenticationSpec,
  description:
    "Sets whether clients must use mTLS. The most specific setting applies: port, then selector, then namespace, then the root namespace `istio-system`. The default is PERMISSIVE.",
  example: "strict-mtls.yaml",
};

export const authorizationPolicySchema = {
  spec: authorizationPolicySpec,
  description:
    "Controls access to a workload. The destination host's agent enforces it. A policy in the root namespace `istio-system` applies to all namespaces. A denied HTTP request gets 403 with the policy's name, and a denied TCP connection is closed.",
  example: "authorize-reviews.yaml",
};
