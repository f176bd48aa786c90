// Finds the workloads, services and gateways that each policy or route applies to, using the
// agents' compiler functions. It does not determine which of two resources for the same target
// wins: `meshctl explain` and `meshctl config` do.

import { isKind, isKindWith, KINDS, kindOf } from "#agent/api/kinds.ts";
import type { Reach, ResourceName } from "#agent/api/operator/page-views.ts";
import {
  readBackendTlsPolicy,
  readDestinationRule,
  readGateway,
  readListenerSet,
  readRollout,
  readServiceEntry,
  readSidecar,
  readVirtualService,
  specOf,
  targetingOf,
  titleOf,
} from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { ParentRefSpec } from "#agent/api/schema/route-refs.ts";
import { labelsText } from "#agent/api/summary.ts";
import { addTo } from "#agent/base/add-to.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { type Sources, sortSources } from "#agent/policy/compile/inputs/sources.ts";
import { serves } from "#agent/policy/compile/routes/listeners.ts";
import { policyScopeOf } from "#agent/policy/compile/workloads/policy-targets.ts";
import { policyTargetOf } from "#agent/policy/compile/workloads/workloads.ts";
import { coversHost, HostResolver } from "#agent/policy/match/hosts.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";
import { baseOf, withNames } from "./document-index.ts";
import { memo } from "./incremental.ts";
import type { MeshIndex } from "./mesh-index.ts";

type Workload = ReturnType<typeof policyTargetOf>;
type Policy = ReturnType<typeof targetingOf>;
type Found = Pick<Reach, "scope"> & Partial<Reach>;

const WHOLE_MESH = "the whole mesh";
const pairsOf = (labels: Labels): string[] => Object.entries(labels).map((pair) => pair.join("="));
const qualifiedNameOf = ({ namespace, name }: Omit<ResourceName, "kind">): string =>
  `${namespace}/${name}`;
const nameKey = (one: ResourceName): string => `${one.kind} ${qualifiedNameOf(one)}`;

export const resourceNameOf = (document: ResourceDocument): ResourceName => ({
  kind: kindOf(document),
  namespace: document.metadata.namespace,
  name: document.metadata.name,
});

const indexBase = memo((base: readonly ResourceDocument[], services: MeshIndex["services"]) => {
  const hosts = new HostResolver([...services.values()]);
  const sources = sortSources(base, new ProblemList());
  const workloads = sources.Workload.map((one) => policyTargetOf(one, sources, hosts));
  const gateways = workloads.filter(({ spec }) => spec.process.agent === true);
  const index = new Map<string, Workload[]>();
  for (const one of workloads)
    for (const key of [...pairsOf(one.labels), ...one.backs.map(({ name }) => name)])
      addTo(index, key, one);
  return { hosts, sources, workloads, gateways, index };
});

/** An index of one version of the mesh. */
export class ResourceReach {
  readonly #facts: MeshIndex;
  readonly #hosts: HostResolver;
  readonly #sources: Sources;
  readonly #workloads: readonly Workload[];
  /** By `NAME=VALUE` of each label, and by the name of each target that they back. */
  readonly #index: ReadonlyMap<string, Workload[]>;
  readonly #gateways: readonly Workload[];

  constructor(facts: MeshIndex) {
    const base = indexBase(baseOf(facts.resources), facts.services);
    this.#facts = facts;
    this.#hosts = base.hosts;
    this.#sources = base.sources;
    this.#workloads = base.workloads;
    this.#gateways = base.gateways;
    this.#index = base.index;
  }

  find({ kind, namespace, name }: ResourceName): ResourceDocument | undefined {
    return withNames(this.#facts.resources, new Set([name])).find(
      (one) => one.metadata.namespace === namespace && kindOf(one) === kind,
    );
  }

  /** Undefined: the resource is no policy or route. */
  of(document: ResourceDocument): Reach | undefined {
    const found = this.#find(document);
    if (found === undefined) return undefined;
    const { scope, workloads, services, parents } = found;
    const lists = [workloads, services, parents].filter((list) => list !== undefined);
    return {
      scope,
      workloads: [...new Set(workloads)].sort(),
      services: [...new Set(services)].sort(),
      parents: parents ?? [],
      isEmpty: lists.length > 0 && lists.every((list) => list.length === 0),
    };
  }

  #find(document: ResourceDocument): Found | undefined {
    const kind = kindOf(document);
    const { namespace } = document.metadata;
    if (!isKind(kind) || isKindWith(kind, "appliesTo", "endpoints")) return undefined;
    if (isKindWith(kind, "appliesTo", "workloads")) {
      const { rootSelector } = KINDS[kind];
      const found = this.#selected(namespace, targetingOf(document), rootSelector === "mesh");
      const hasRootSelector = namespace === ROOT_NAMESPACE && found.scope !== WHOLE_MESH;
      return hasRootSelector && rootSelector === "ignored" ? { ...found, workloads: [] } : found;
    }
    if (isKindWith(kind, "appliesTo", "parentRefs")) {
      const { parentRefs = [] } = document.spec as { readonly parentRefs?: ParentRefSpec[] };
      return this.#attached(parentRefs, namespace);
    }
    switch (kind) {
      case "Sidecar": {
        const matchLabels = readSidecar(document).workloadSelector?.labels;
        return this.#selected(namespace, { selector: { matchLabels } }, false);
      }
      case "VirtualService":
        return this.#routed(document);
      case "DestinationRule":
        return this.#called([readDestinationRule(document).host], namespace);
      case "ServiceEntry":
        return this.#called(readServiceEntry(document).hosts, namespace);
      case "Rollout":
        return this.#called([readRollout(document).from.host], namespace);
      case "HealthCheck": {
        const name = specOf(document, "HealthCheck").serviceEntry;
        return this.#attached([{ kind: "ServiceEntry", name }], namespace);
      }
      case "BackendTLSPolicy":
        return this.#attached(readBackendTlsPolicy(document).targetRefs, namespace);
      case "ListenerSet":
        return this.#attached([readListenerSet(document).parentRef], namespace);
      case "Gateway":
      case "KubernetesGateway":
        return { scope: "the workloads that serve it", workloads: this.#servers(document) };
      case "ReferenceGrant":
        return { scope: `references to namespace ${namespace}` };
      case "PolicyTest":
      case "Delegation":
      case "Namespace":
        return { scope: `namespace ${namespace}` };
      case "MeshConfig":
      case "KubernetesCluster":
      case "TrustDomain":
      case "GatewayClass":
        return { scope: WHOLE_MESH };
    }
  }

  /** `selectsEverywhere`: a selector of this kind in the root namespace also reaches other namespaces. */
  #selected(namespace: string, spec: Policy, selectsEverywhere: boolean): Found {
    const { selector: { matchLabels = {} } = {}, targetRefs } = spec;
    const [label] = pairsOf(matchLabels);
    const root = selectsEverywhere || label === undefined ? ROOT_NAMESPACE : "";
    const indexed = (key = ""): readonly Workload[] => this.#index.get(key) ?? [];
    const candidates =
      targetRefs?.flatMap(({ name }) => [...indexed(name), ...this.#gateways]) ??
      (label === undefined ? this.#workloads : indexed(label));
    const workloads = candidates.filter((one) => policyScopeOf({ namespace, spec }, one, root));
    const where = namespace === root ? WHOLE_MESH : `namespace ${namespace}`;
    const scope =
      targetRefs?.map(({ kind, name }) => `${kind} ${name}`).join(", ") ??
      (label === undefined ? where : `${labelsText(matchLabels)} in ${where}`);
    return { scope, workloads: workloads.map(qualifiedNameOf) };
  }

  #called(written: readonly string[], namespace: string): Found {
    const { services: all } = this.#facts;
    const hosts = written.map((host) => this.#hosts.resolve(host, namespace));
    const services = hosts.flatMap((host) => [
      ...(all.has(host) ? [host] : []),
      ...(host.startsWith("*") ? all.keys().filter((one) => coversHost(host, one)) : []),
    ]);
    return { scope: `calls to ${hosts.join(", ")}`, services };
  }

  #routed(document: ResourceDocument): Found {
    const { namespace, name } = document.metadata;
    const {
      hosts,
      gateways = ["mesh"],
      http = [],
      tcp = [],
      tls = [],
    } = readVirtualService(document);
    if (hosts === undefined) {
      const parents = this.#facts.resources.filter(
        (one) =>
          one.kind === "VirtualService" &&
          readVirtualService(one).http?.some(
            ({ delegate }) =>
              delegate?.name === name &&
              (delegate.namespace ?? one.metadata.namespace) === namespace,
          ),
      );
      return { scope: "calls that are delegated to it", parents: parents.map(resourceNameOf) };
    }
    const matches = [...http, ...tcp, ...tls].flatMap(({ match = [] }) => match);
    const named = new Set([...gateways, ...matches.flatMap((one) => one.gateways ?? [])]);
    const isForMesh = named.delete("mesh");
    const parents = [...named].map((text) => {
      const [gateway = "", within = namespace] = text.split("/").reverse();
      return { kind: "Gateway", namespace: within, name: gateway };
    });
    return {
      ...(isForMesh ? this.#called(hosts, namespace) : { scope: `calls to ${hosts.join(", ")}` }),
      parents: parents.filter((one) => this.find(one) !== undefined),
    };
  }

  /** References of the Gateway API. */
  #attached(
    references: readonly Pick<ParentRefSpec, "kind" | "namespace" | "name">[],
    own: string,
  ): Found {
    const named = references.map(({ kind = "Gateway", namespace = own, name }) => ({
      kind,
      namespace,
      name,
    }));
    const [services, parents]: [string[], ResourceName[]] = [[], []];
    for (const one of named) {
      const kind = one.kind === "Gateway" ? "KubernetesGateway" : one.kind;
      const stored = this.find({ ...one, kind });
      const ofEntry = stored?.kind === "ServiceEntry" ? readServiceEntry(stored).hosts : [];
      const hosts = kind === "Service" ? [one.name] : ofEntry;
      services.push(...(this.#called(hosts, one.namespace).services ?? []));
      if (stored !== undefined) parents.push(resourceNameOf(stored));
    }
    return { scope: named.map(nameKey).join(", ") || "no parent", services, parents };
  }

  #servers(document: ResourceDocument): string[] {
    const isIstios = kindOf(document) === "Gateway";
    const whole = this.#sources.KubernetesGateway.find(({ title }) => title === titleOf(document));
    const isServer = (one: Workload): boolean =>
      isIstios
        ? labelsMatch(readGateway(document).selector ?? {}, one.labels)
        : whole !== undefined && serves(one, whole);
    return this.#gateways.filter(isServer).map(qualifiedNameOf);
  }
}
