// Warns about service accounts and namespaces in an AuthorizationPolicy that no Workload or host has.
// Patterns, and identities of other trust domains, are not checked.
import { specOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostIdentity, SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import type { Problem } from "#agent/base/result.ts";
import { accountOf } from "#agent/policy/authz/identity-parts.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { suggestName } from "./name-advice.ts";

/** Each suggestion reads all accounts. */
const WARNINGS_MAX = 8;

type NameKind = "principal" | "account" | "namespace";
/** By the field of a source, or the key of a condition. */
const NAME_KINDS: { readonly [field: string]: NameKind } = {
  principals: "principal",
  notPrincipals: "principal",
  "source.principal": "principal",
  serviceAccounts: "account",
  notServiceAccounts: "account",
  "source.serviceAccount": "account",
  namespaces: "namespace",
  notNamespaces: "namespace",
  "source.namespace": "namespace",
};

export function unknownAccounts(
  documents: readonly ResourceDocument[],
  candidate: Candidate,
): Problem[] {
  const policies = documents.filter(({ kind }) => kind === "AuthorizationPolicy");
  if (policies.length === 0) return [];
  const accounts = knownAccounts(candidate);
  const namespaces = new Set([
    SYSTEM_NAMESPACE,
    ...[...accounts].map((one) => one.split("/")[0] ?? ""),
  ]);
  const found: Problem[] = [];
  for (const policy of policies)
    for (const { path, kind, value } of namesIn(policy)) {
      const name = nameOf(kind, value, policy.metadata.namespace, candidate.mesh.trustDomain);
      const known = kind === "namespace" ? namespaces : accounts;
      if (name === undefined || known.has(name)) continue;
      const reason = reasonOf(kind, name, suggestName(name, [...known]));
      found.push({ document: titleOf(policy), path, reason, severity: "warning" });
      if (found.length === WARNINGS_MAX) return found;
    }
  return found;
}

function reasonOf(kind: NameKind, name: string, meant: string | undefined): string {
  const noun = kind === "namespace" ? "namespace" : "service account";
  const advice = meant === undefined ? "" : `: did you mean \`${meant}\`?`;
  return `names the ${noun} ${name}, which no Workload or host has${advice}`;
}

/** As `NAMESPACE/ACCOUNT`. */
function knownAccounts({ state, mesh }: Candidate): Set<string> {
  const accounts = new Set<string>();
  for (const { document } of state.resources) {
    type Spec = { readonly serviceAccount?: string; readonly template?: Spec };
    const { template, serviceAccount = template?.serviceAccount } = (document.spec ?? {}) as Spec;
    if (serviceAccount !== undefined)
      accounts.add(`${document.metadata.namespace}/${serviceAccount}`);
  }
  for (const { name, serviceAccounts } of state.hosts)
    for (const one of [...serviceAccounts, accountOf(hostIdentity(mesh.trustDomain, name))])
      if (one !== undefined) accounts.add(one);
  return accounts;
}

function namesIn(policy: ResourceDocument) {
  const named = (path: string, field: string, values: readonly string[] = []) => {
    const kind = NAME_KINDS[field];
    return kind === undefined
      ? []
      : values.map((value, i) => ({ path: `${path}[${i}]`, kind, value }));
  };
  const { rules = [] } = specOf(policy, "AuthorizationPolicy");
  return rules.flatMap(({ from = [], when = [] }, r) => [
    ...from.flatMap(({ source }, i) =>
      Object.entries(source ?? {}).flatMap(([field, values]) =>
        named(`spec.rules[${r}].from[${i}].source.${field}`, field, values),
      ),
    ),
    ...when.flatMap(({ key, values, notValues }, i) => [
      ...named(`spec.rules[${r}].when[${i}].values`, key, values),
      ...named(`spec.rules[${r}].when[${i}].notValues`, key, notValues),
    ]),
  ]);
}

function nameOf(
  kind: NameKind,
  value: string,
  namespace: string,
  trustDomain: string,
): string | undefined {
  if (kind === "principal") {
    const [, domain = "", account] = /^([^/]+)\/ns\/([^/*]+\/sa\/[^/*]+)$/.exec(value) ?? [];
    return [trustDomain, "cluster.local", "*"].includes(domain)
      ? account?.replace("/sa/", "/")
      : undefined;
  }
  if (value.includes("*")) return undefined;
  return kind === "account" && !value.includes("/") ? `${namespace}/${value}` : value;
}
