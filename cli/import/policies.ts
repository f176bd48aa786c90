// Generates AuthorizationPolicies that are equivalent to Consul's intentions.
//   consul-SERVICE        ALLOW: the effective verdict for each client. Every rule needs an identity, as Connect needs mTLS.
//   consul.default        ALLOW for the namespace: intentions for `*` and the default verdict, for services added later.
//   consul-SERVICE.deny   DENY: the calls that consul.default allows but the service's own intentions do not.
//   consul-SERVICE.closed DENY of all calls: replaces a protection that cannot be imported.
import type { AuthorizationRuleSpec } from "#agent/api/security/security.ts";
import type { Verdict } from "./consul/input.ts";
import type { Defaults } from "./defaults.ts";
import { type Draft, filled, sorted } from "./draft.ts";
import { ANY_SERVICE, type Intentions } from "./intentions.ts";
import { clausesOf, type RequestSet, requestsWith, SETS_MAX } from "./request-sets.ts";

/** The limit in AuthorizationPolicy's schema. */
const RULES_MAX = 512;
export const NAMESPACE_POLICY = "consul.default";

interface Known {
  readonly draft: Draft;
  readonly defaults: Defaults;
  readonly intentions: Intentions;
}

/**
 * `services` lists Consul's names of all known services in its mesh. Returns whether a
 * namespace-wide policy was written.
 */
export function writePolicies(known: Known, services: readonly string[]): boolean {
  const { draft, defaults, intentions } = known;
  const closed = closedServices(known);
  const isWide = writeForNamespace(known, closed.has(ANY_SERVICE));
  for (const service of services) {
    const targetRefs = [{ kind: "Service", name: draft.nameOf(service) }];
    const setsOf = (verdict: Verdict) => (source: string) => sets(known, source, service, verdict);
    const allows = rulesOf(known, service, setsOf("allow"));
    // In Consul's permissive mode plaintext bypasses the intentions.
    if (defaults.isPermissive(service))
      allows.push({ from: [{ source: { notPrincipals: ["*"] } }] });
    addPolicies(draft, draft.titleOf(service), { targetRefs, action: "ALLOW" }, allows);
    const denies = rulesOf(known, service, (source) =>
      isWide && intentions.allowsAll(source, ANY_SERVICE) ? setsOf("deny")(source) : [],
    );
    if (denies.length > 0)
      addPolicies(draft, draft.titleOf(service, "deny"), { targetRefs, action: "DENY" }, denies);
    if (closed.has(service) || closed.has(ANY_SERVICE))
      addPolicies(draft, draft.titleOf(service, "closed"), { targetRefs, action: "DENY" }, [{}]);
  }
  return isWide;
}

/** The services that fail closed. ANY_SERVICE among them means all. */
export function closedServices({ defaults, intentions }: Known): ReadonlySet<string> {
  for (const entry of intentions.unknown.values())
    entry.report("", [
      "refuses",
      "the entry has an unknown field, so a DENY policy `consul-SERVICE.closed` refuses all calls",
      "remove or correct that field",
    ]);
  return new Set([...defaults.closed, ...intentions.unknown.keys()]);
}

function writeForNamespace(known: Known, isClosed: boolean): boolean {
  const { draft, intentions } = known;
  const sources = [...intentions.sourcesOf(ANY_SERVICE), ANY_SERVICE];
  const isOpen = sources.every((source) => intentions.allowsAll(source, ANY_SERVICE));
  const hasIntentions = intentions.destinations().includes(ANY_SERVICE);
  if (isOpen && !isClosed && !hasIntentions) {
    if (draft.input.catalog === undefined)
      draft.report("Workloads", [
        "todo",
        "a service that no entry names gets no policy, so it admits plaintext, unlike its sidecar",
        "add a service-defaults entry for it, or import from the running Consul",
      ]);
    return false;
  }
  const { namespace, scope } = draft.options;
  if (scope === "services") {
    draft.report("default policy", [
      "todo",
      "with --scope services, a service that this import does not know admits all callers",
      "import again without --scope when the migration is complete",
    ]);
    return false;
  }
  const rules = rulesOf(known, ANY_SERVICE, (source) =>
    isClosed ? [] : sets(known, source, ANY_SERVICE, "allow"),
  );
  addPolicies(draft, NAMESPACE_POLICY, { action: "ALLOW" }, rules);
  draft.report("default policy", [
    "todo",
    `the policy ${NAMESPACE_POLICY} applies to every Workload of the namespace ${namespace}, including those unknown to Consul`,
    "use --scope services or another --namespace if such Workloads exist",
  ]);
  return true;
}

function sets(
  { intentions }: Known,
  source: string,
  destination: string,
  verdict: Verdict,
): readonly RequestSet[] {
  const found = requestsWith(verdict, intentions.permissionsOf(source, destination));
  if (found !== undefined) return found;
  intentions
    .deciding(source, destination)
    ?.fields.report("Permissions", [
      "refuses",
      `the permissions need more than ${SETS_MAX} rules, so this source is refused`,
      "simplify the permissions, or write the policy by hand",
    ]);
  return verdict === "allow" ? [] : [[]];
}

/** Clients with the same request sets share their rules. */
function rulesOf(
  { draft, intentions }: Known,
  destination: string,
  setsOf: (source: string) => readonly RequestSet[],
): AuthorizationRuleSpec[] {
  const { namespace } = draft.options;
  const others = setsOf(ANY_SERVICE);
  const named = sorted(intentions.sourcesOf(destination))
    .filter((source) => source !== ANY_SERVICE)
    .map((source) => ({ account: `${namespace}/${draft.nameOf(source)}`, sets: setsOf(source) }))
    .filter((one) => JSON.stringify(one.sets) !== JSON.stringify(others));
  const accountsOf = (some: typeof named): string[] => some.map(({ account }) => account);
  const groups = [...Map.groupBy(named, (one) => JSON.stringify(one.sets)).values()];
  // A source cannot have both `namespaces` and `notServiceAccounts`.
  const excluded = accountsOf(named).map(
    (account) => `cluster.local/ns/${account.replace("/", "/sa/")}`,
  );
  const rest = { namespaces: [namespace], notPrincipals: filled(excluded) };
  return [
    ...groups.map((some) => [{ serviceAccounts: accountsOf(some) }, some[0]?.sets ?? []] as const),
    [rest, others] as const,
  ].flatMap(([source, all]) => all.map((set) => ({ from: [{ source }], ...clausesOf(set) })));
}

/**
 * Splits the rules over several policies if needed. An ALLOW policy without rules allows no client.
 */
function addPolicies(
  draft: Draft,
  name: string,
  spec: object,
  rules: readonly AuthorizationRuleSpec[],
): void {
  for (let at = 0; at === 0 || at < rules.length; at += RULES_MAX)
    draft.add("AuthorizationPolicy", at === 0 ? name : `${name}.${at / RULES_MAX + 1}`, {
      ...spec,
      rules: filled(rules.slice(at, at + RULES_MAX)),
    });
}
