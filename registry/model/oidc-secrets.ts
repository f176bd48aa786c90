// Computes the hosts that serve each OIDCAuthentication. Only they receive its client secret and its
// cookie key.
import { isKindWith, kindOf } from "#agent/api/kinds.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { sortSources } from "#agent/policy/compile/inputs/sources.ts";
import { oidcScopeOf } from "#agent/policy/compile/workloads/oidc.ts";
import { policyTargetOf } from "#agent/policy/compile/workloads/workloads.ts";
import { HostResolver } from "#agent/policy/match/hosts.ts";
import type { MeshState } from "#registry/store/store.ts";
import { asSentToAgents, withSelectedHosts } from "./selected-hosts.ts";

const INPUT_KINDS = ["OIDCAuthentication", "Workload", "ServiceEntry"];

interface ServedPolicy {
  readonly host: string;
  /** `NAMESPACE/NAME`. */
  readonly policy: string;
  readonly credential: string;
}

/** A host whose grant lacks the Workload's account serves nothing for it. */
export function servedOidcPolicies({
  resources,
  hosts,
}: Pick<MeshState, "resources" | "hosts">): ServedPolicy[] {
  if (!resources.some(({ document }) => document.kind === "OIDCAuthentication")) return [];
  const documents = withSelectedHosts({ resources, hosts })
    .resources.map(({ document }) => document)
    .filter(
      (document) =>
        INPUT_KINDS.includes(document.kind) ||
        isKindWith(kindOf(document), "appliesTo", "gateways"),
    );
  const sources = sortSources(documents.map(asSentToAgents), new ProblemList());
  const grants = new Map(hosts.map(({ name, serviceAccounts }) => [name, serviceAccounts]));
  const resolver = new HostResolver([]);
  const namespaces = new Set(sources.OIDCAuthentication.map(({ namespace }) => namespace));
  const targets = sources.Workload.filter(
    ({ namespace, spec }) => namespaces.has(namespace) || spec.process.agent,
  ).map((workload) => policyTargetOf(workload, sources, resolver));
  return sources.OIDCAuthentication.flatMap((resource) => {
    const serving = targets
      .filter((target) => oidcScopeOf(resource, target) !== undefined)
      .flatMap(({ namespace, spec }) =>
        spec.hosts.filter((host) =>
          grants.get(host)?.includes(`${namespace}/${spec.serviceAccount}`),
        ),
      );
    const policy = `${resource.namespace}/${resource.name}`;
    return [...new Set(serving)].map((host) => ({
      host,
      policy,
      credential: resource.spec.credentialName,
    }));
  });
}
