// security.istio.io PeerAuthentication and AuthorizationPolicy: who must prove who they are, and who may do what.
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
} from "../schema/policy-values.ts";
import {
  across,
  cidr,
  fields,
  labels,
  nonEmpty,
  nonEmptyList,
  type Report,
} from "../schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "../schema/target-refs.ts";

export const selector = fields({
  matchLabels: labels.optional().describe("All of these labels must be the workload's."),
})
  .optional()
  .describe(
    "Workloads of this namespace that it holds for; in the root namespace, of any. Default: all.",
  );

const mutualTls = fields({
  mode: z
    .enum(["UNSET", "DISABLE", "PERMISSIVE", "STRICT"])
    .optional()
    .describe(
      "STRICT: only mTLS. PERMISSIVE: mTLS and plaintext. DISABLE: only plaintext. UNSET: as the wider policy says, PERMISSIVE if none does.",
    ),
});

export const peerAuthenticationSpec = fields({
  selector,
  mtls: mutualTls.optional().describe("What incoming connections must be."),
  portLevelMtls: z
    .record(z.string(), mutualTls)
    .optional()
    .describe("The same for single ports (the port the app listens on). Needs a selector."),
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
const portTexts = nonEmptyList(
  z.string().refine(isPortText, { error: 'must be a port from 1 to 65535 as text, such as "80"' }),
);
const accounts = nonEmptyList(
  z.string().refine(isAccountText, {
    error: "must be ACCOUNT or NAMESPACE/ACCOUNT, without `*`",
  }),
);
const paths = nonEmptyList(
  nonEmpty.refine((v) => !hasBraces(v) || isPathTemplate(v), {
    error:
      "is no path template: write `{*}` for one whole segment, and `{**}` for any number of them, after which neither may follow",
  }),
);

const notEmptyObject = (given: object, report: Report): void => {
  if (Object.keys(given).length === 0)
    report("must not be empty: it would hold for everybody; remove it if that is meant");
};

const source = fields({
  principals: patterns
    .optional()
    .describe(
      "Identities without `spiffe://`: `TRUST_DOMAIN/ns/NAMESPACE/sa/ACCOUNT`, exact, `prefix*`, `*suffix` or `*` (anybody with an identity).",
    ),
  notPrincipals: patterns.optional().describe("None of these identities."),
  namespaces: patterns.optional().describe("Namespaces of the caller's identity."),
  notNamespaces: patterns.optional().describe("None of these namespaces."),
  requestPrincipals: patterns
    .optional()
    .describe(
      "End users, as a verified token names them: `ISSUER/SUBJECT`, exact, `prefix*`, `*suffix` or `*` (anybody with a valid token). Needs a RequestAuthentication.",
    ),
  notRequestPrincipals: patterns
    .optional()
    .describe("None of these end users. `*`: requests without a valid token."),
  serviceAccounts: accounts
    .optional()
    .describe(
      "Service accounts, in whatever trust domain: `NAMESPACE/ACCOUNT`, or `ACCOUNT` of the policy's own namespace. No patterns.",
    ),
  notServiceAccounts: accounts.optional().describe("None of these service accounts."),
  trustDomains: patterns.optional().describe("Trust domains of the caller's identity."),
  notTrustDomains: patterns.optional().describe("None of these trust domains."),
  ipBlocks: nonEmptyList(cidr).optional().describe("Addresses the connection comes from."),
  notIpBlocks: nonEmptyList(cidr).optional().describe("None of these addresses."),
  remoteIpBlocks: nonEmptyList(cidr)
    .optional()
    .describe(
      "Addresses that requests began at, behind the proxies that the Workload trusts (`numTrustedProxies`). It trusts none by default; then this is the same as `ipBlocks`.",
    ),
  notRemoteIpBlocks: nonEmptyList(cidr).optional().describe("None of these addresses."),
}).check(across(notEmptyObject));

export const operation = fields({
  hosts: patterns
    .optional()
    .describe("Host header, without regard to case; HTTP only, like methods and paths."),
  notHosts: patterns.optional().describe("None of these hosts."),
  ports: portTexts.optional().describe("Port the app listens on."),
  notPorts: portTexts.optional().describe("None of these ports."),
  methods: patterns.optional().describe("HTTP methods."),
  notMethods: patterns.optional().describe("None of these methods."),
  paths: paths
    .optional()
    .describe(
      "Path without its query, normalised: exact, `prefix*`, `*suffix` or `*`. Or a template: `{*}` is one whole segment, `{**}` any text, so that `/a/{**}` matches `/a/` and `/a/b/c`, but not `/a`.",
    ),
  notPaths: paths.optional().describe("None of these paths."),
}).check(across(notEmptyObject));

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

const condition = fields({
  key: z
    .string()
    .check(across(knownKey))
    .describe(
      "`request.headers[NAME]` (`:authority` is the host, without regard to case), `source.ip`, `remote.ip` (where the request began, see `remoteIpBlocks`), `source.namespace`, `source.serviceAccount`, `source.trustDomain`, `source.principal`, `destination.ip` (the address that the caller dialled), `destination.port` or `connection.sni` (the server name that a client asks for by TLS: of a gateway, or of an app that terminates it itself, on ports of protocol TLS or HTTPS; elsewhere there is none). Of a verified token: `request.auth.principal` (as requestPrincipals), `request.auth.audiences`, `request.auth.presenter` (`azp`) or `request.auth.claims[NAME]`, `[A][B]` for claim B inside A; only text, and lists of which one text must match.",
    ),
  values: patterns.optional().describe("Any of these must match."),
  notValues: patterns.optional().describe("None of these may match."),
}).check(
  across((given, report) => {
    if ((given.values ?? given.notValues) === undefined)
      report("must have values or notValues or both");
    if (given.key.endsWith(".ip"))
      checkAll(given, report, isBlock, "must be an IP address or block");
    if (given.key === "destination.port") checkAll(given, report, isPortText, "must be a port");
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
    report("is no header: write methods or paths into an operation");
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
  from: nonEmptyList(fields({ source: source.describe("All that is given must hold.") }))
    .optional()
    .describe("Who calls: any of these. Default: everybody."),
  to: nonEmptyList(fields({ operation: operation.describe("All that is given must hold.") }))
    .optional()
    .describe("What is called: any of these. Default: everything."),
  when: nonEmptyList(condition)
    .optional()
    .describe("Further conditions: all of these. Default: none."),
});

export const authorizationPolicySpec = fields(
  {
    selector,
    targetRefs,
    action: z
      .enum(["ALLOW", "DENY", "AUDIT", "CUSTOM"])
      .optional()
      .describe(
        "DENY policies are looked at first; then, once a workload has any ALLOW policy, only what one of them allows passes. AUDIT policies decide nothing: what they match is logged and counted. CUSTOM policies come before all: what they match is asked of an outside authority, which can refuse it and cannot overrule the others. Default ALLOW.",
      ),
    provider: fields({
      name: nonEmpty.describe(
        "As `extensionProviders` of the MeshConfig has it. An unknown one refuses what the rules match.",
      ),
    })
      .optional()
      .describe("The outside authority that a CUSTOM policy asks."),
    rules: z
      .array(rule)
      .max(512)
      .optional()
      .describe(
        "Any of these. No rules: an ALLOW policy admits nobody. One empty rule `{}`: everybody.",
      ),
  },
  { notYet: { targetRef: "write targetRefs" } },
).check(
  across((spec, report) => {
    checkSelectorOrTargets(spec, report);
    const { action, provider } = spec;
    if (action === "CUSTOM" && provider === undefined)
      report("is missing: a CUSTOM policy names the authority that it asks", "provider");
    if (action !== "CUSTOM" && provider !== undefined)
      report("is for policies of action CUSTOM only", "provider");
  }),
);
export type AuthorizationPolicySpec = z.infer<typeof authorizationPolicySpec>;
export type AuthorizationRuleSpec = z.infer<typeof rule>;
