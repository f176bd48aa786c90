// Compiles a workload's AuthorizationPolicies for authorize.ts: those in its namespace or the root
// namespace that select it.
// https://istio.io/latest/docs/reference/config/security/authorization-policy/
import { claimPathOf, isDryRun } from "#agent/api/schema/policy-values.ts";
import type {
  AuthorizationPolicySpec,
  AuthorizationRuleSpec,
} from "#agent/api/security/security.ts";
import { EXPIRES, parseExpiry } from "#agent/api/security/user-principals.ts";
import type {
  Authorization,
  AuthorizationRule,
  AuthorizationRules,
  ConditionMatch,
  ExtAuthzRules,
  OperationMatch,
  Patterns,
  SourceMatch,
} from "#agent/policy/authorization-rules.ts";
import { AUTHORITY } from "#agent/policy/authz/clauses.ts";
import { comparedPath } from "#agent/policy/authz/patterns.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import { comparedHost } from "#agent/policy/match/hosts.ts";
import { decodeEscapes } from "#agent/policy/match/path-readings.ts";
import type { ExtAuthzProviders } from "./ext-authz.ts";
import { type PolicyTarget, policyScopeOf } from "./policy-targets.ts";

interface MeshRules {
  readonly rootNamespace: string;
  readonly trustDomain: string;
  /** The ext_authz providers. Default: none. */
  readonly extAuthzProviders?: ExtAuthzProviders;
  /** A trailing slash in a path is not significant. */
  readonly ignoresTrailingSlash?: boolean;
}

export function compileAuthorization(
  policies: readonly Rule<AuthorizationPolicySpec>[],
  workload: PolicyTarget,
  mesh: MeshRules,
): Authorization {
  const enforced = noRules();
  const dryRun = noRules();
  const customPolicies: CustomPolicy[] = [];
  let hasDryRun = false;
  for (const one of policies) {
    const { annotations, spec } = one;
    const policy = rulesOf(one, workload, mesh);
    if (policy === undefined) continue;
    const action = ACTIONS[spec.action ?? "ALLOW"];
    const isDryRunPolicy = isDryRun(annotations);
    if (action === "custom") {
      // A dry-run CUSTOM policy is skipped, so no provider is called for it.
      if (!isDryRunPolicy) customPolicies.push({ provider: spec.provider?.name ?? "", policy });
      continue;
    }
    dryRun[action].push(policy);
    if (isDryRunPolicy) hasDryRun ||= action !== "audit";
    else enforced[action].push(policy);
  }
  const { extAuthz, unknown } = groupByProvider(customPolicies, mesh.extAuthzProviders);
  const { deny, allow, audit } = enforced;
  return {
    deny: [...unknown, ...deny],
    allow,
    ...given("extAuthz", filled(extAuthz)),
    ...given("audit", filled(audit)),
    ...(hasDryRun ? { dryRun: { deny: [...unknown, ...dryRun.deny], allow: dryRun.allow } } : {}),
  };
}

const filled = <T>(list: readonly T[]): readonly T[] | undefined =>
  list.length === 0 ? undefined : list;

/** Returns undefined if the policy does not apply to the workload. */
function rulesOf(
  one: Rule<AuthorizationPolicySpec>,
  workload: PolicyTarget,
  mesh: MeshRules,
): AuthorizationRules | undefined {
  const { name, namespace, spec } = one;
  const reach = policyScopeOf(one, workload, mesh.rootNamespace);
  if (reach === undefined) return undefined;
  const context = {
    namespace,
    trustDomain: mesh.trustDomain,
    ignoresTrailingSlash: mesh.ignoresTrailingSlash,
  };
  const expires = (spec.action ?? "ALLOW") === "ALLOW" ? one.annotations?.[EXPIRES] : undefined;
  const expiry = expires === undefined ? {} : { expiresAtMs: parseExpiry(expires) ?? 0 };
  const rules = (spec.rules ?? []).map((rule) => ({ ...compileRule(rule, context), ...expiry }));
  return { policy: `${namespace}/${name}`, ...reach, rules };
}

interface CustomPolicy {
  readonly provider: string;
  readonly policy: AuthorizationRules;
}

/**
 * Groups CUSTOM policies by provider, sorted by name as in Istio. `unknown` lists the policies
 * whose provider does not exist. They deny every matching call.
 */
function groupByProvider(
  customPolicies: readonly CustomPolicy[],
  extAuthzProviders: ExtAuthzProviders = new Map(),
): {
  readonly extAuthz: readonly ExtAuthzRules[];
  readonly unknown: readonly AuthorizationRules[];
} {
  const of = (name: string): AuthorizationRules[] =>
    customPolicies.filter(({ provider }) => provider === name).map(({ policy }) => policy);
  const names = [...new Set(customPolicies.map(({ provider }) => provider))].sort();
  return {
    extAuthz: names.flatMap((name) => {
      const extAuthzProvider = extAuthzProviders.get(name);
      return extAuthzProvider === undefined
        ? []
        : [{ provider: extAuthzProvider, policies: of(name) }];
    }),
    unknown: names
      .filter((name) => !extAuthzProviders.has(name))
      .flatMap((missingProvider) =>
        of(missingProvider).map((policy) => ({ ...policy, lacks: missingProvider })),
      ),
  };
}

const ACTIONS = { ALLOW: "allow", DENY: "deny", AUDIT: "audit", CUSTOM: "custom" } as const;
const noRules = (): Record<"deny" | "allow" | "audit", AuthorizationRules[]> => ({
  deny: [],
  allow: [],
  audit: [],
});

type SourceSpec = NonNullable<AuthorizationRuleSpec["from"]>[number]["source"];
type OperationSpec = NonNullable<AuthorizationRuleSpec["to"]>[number]["operation"];
type ConditionSpec = NonNullable<AuthorizationRuleSpec["when"]>[number];

/** The context needed to resolve relative values in a policy. */
interface PolicyContext {
  readonly namespace: string;
  readonly trustDomain: string;
  /** A trailing slash in a path is not significant. */
  readonly ignoresTrailingSlash?: boolean | undefined;
}

const compileRule = (rule: AuthorizationRuleSpec, context: PolicyContext): AuthorizationRule => ({
  from: (rule.from ?? []).map(({ source }) => compileSource(source, context)),
  to: (rule.to ?? []).map(({ operation }) =>
    compileOperation(operation, context.ignoresTrailingSlash),
  ),
  when: (rule.when ?? []).map((condition) => compileCondition(condition, context)),
});

const compileSource = (source: SourceSpec, context: PolicyContext): SourceMatch => ({
  ...source,
  ...given("principals", principals(source.principals, context)),
  ...given("notPrincipals", principals(source.notPrincipals, context)),
  ...given("serviceAccounts", accounts(source.serviceAccounts, context)),
  ...given("notServiceAccounts", accounts(source.notServiceAccounts, context)),
  ...given("trustDomains", trustDomains(source.trustDomains, context)),
  ...given("notTrustDomains", trustDomains(source.notTrustDomains, context)),
});

type Compile = (patterns: Patterns | undefined, context: PolicyContext) => Patterns | undefined;

/** Istio's alias for this mesh's trust domain, regardless of its actual name. */
const THIS_MESH = "cluster.local";

export const principals: Compile = (patterns, { trustDomain }) =>
  patterns?.map((pattern) => {
    const bare = pattern.startsWith("spiffe://") ? pattern.slice(9) : pattern;
    return bare.startsWith(`${THIS_MESH}/`) ? trustDomain + bare.slice(THIS_MESH.length) : bare;
  });

const trustDomains: Compile = (patterns, { trustDomain }) =>
  patterns?.map((pattern) => (pattern === THIS_MESH ? trustDomain : pattern));

/** A bare name is an account in the policy's own namespace, even in the root namespace. */
const accounts: Compile = (names, { namespace }) =>
  names?.map((name) => (name.includes("/") ? name : `${namespace}/${name}`));

const hostNames: Compile = (patterns) => patterns?.map(comparedHost);

export const compileOperation = (
  { ports, notPorts, ...rest }: OperationSpec,
  ignoresTrailingSlash = false,
): OperationMatch => ({
  ...rest,
  ...given("paths", pathPatterns(rest.paths, ignoresTrailingSlash)),
  ...given("notPaths", pathPatterns(rest.notPaths, ignoresTrailingSlash)),
  ...given("ports", ports?.map(Number)),
  ...given("notPorts", notPorts?.map(Number)),
});

const pathPatterns = (patterns: Patterns | undefined, ignoresTrailingSlash: boolean) =>
  patterns
    ?.map(comparedPath)
    .flatMap((pattern) => [...new Set([pattern, decodeEscapes(pattern)])])
    .flatMap((one) => (ignoresTrailingSlash ? withSlashVariants(one) : one));

/**
 * Expands a pattern to match with and without a trailing slash. `/a/*` matches `/a/`, so it must
 * also match `/a`.
 */
function withSlashVariants(pattern: string): string[] {
  const [, parent] = /^([^*].*)\/(?:\*|\{\*\*\})$/.exec(pattern) ?? [];
  if (parent !== undefined) return [pattern, parent];
  if (pattern === "/" || pattern.endsWith("*") || pattern.endsWith("{**}")) return [pattern];
  return [pattern, pattern.endsWith("/") ? pattern.slice(0, -1) : `${pattern}/`];
}

export function compileCondition(
  { key, values, notValues }: ConditionSpec,
  context: PolicyContext,
): ConditionMatch {
  const parsed = parseKey(key);
  const as = valuesOf(parsed);
  return {
    key: parsed,
    ...given("values", as(values, context)),
    ...given("notValues", as(notValues, context)),
  };
}

function valuesOf(key: ConditionMatch["key"]): Compile {
  if (key.is === "source.principal") return principals;
  if (key.is === "source.serviceAccount") return accounts;
  if (key.is === "source.trustDomain") return trustDomains;
  const isHost = key.is === "connection.sni" || (key.is === "header" && key.name === AUTHORITY);
  return isHost ? hostNames : (patterns) => patterns;
}

function parseKey(key: string): ConditionMatch["key"] {
  switch (key) {
    case "source.ip":
    case "remote.ip":
    case "source.namespace":
    case "source.serviceAccount":
    case "source.trustDomain":
    case "source.principal":
    case "destination.ip":
    case "destination.port":
    case "connection.sni":
    case "request.auth.principal":
      return { is: key };
    case "request.auth.audiences":
      return { is: "claim", path: ["aud"], key };
    case "request.auth.presenter":
      return { is: "claim", path: ["azp"], key };
    default: {
      const path = claimPathOf(key);
      if (path !== undefined) return { is: "claim", path, key };
      const name = key.slice("request.headers[".length, -1).toLowerCase();
      // Envoy treats `host` and `:authority` as one header.
      return { is: "header", name: name === "host" ? AUTHORITY : name };
    }
  }
}

/** Omits an undefined field, because an empty list and an absent one mean different things. */
const given = <K extends string, V>(name: K, value: V | undefined): { [name in K]?: V } =>
  value === undefined ? {} : ({ [name]: value } as { [name in K]?: V });
