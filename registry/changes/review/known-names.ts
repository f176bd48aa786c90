// Warns about references (agent/api/references.ts) whose target the mesh lacks. Every role may list
// these names, so a warning reveals nothing. Patterns are not checked.

import { PLUGIN_KINDS } from "#agent/api/extensions/plugin-resources.ts";
import type { RateLimitSpec } from "#agent/api/ironmesh/rate-limit.ts";
import { isKindWith } from "#agent/api/kinds.ts";
import { type Reference, referencesIn } from "#agent/api/references.ts";
import {
  qualifiedNameOf,
  readDestinationRule,
  readGateway,
  readKubernetesGateway,
  readVirtualService,
  readWorkload,
  specOf,
  titleOf,
} from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostIdentity, SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import type { TargetRef } from "#agent/api/schema/target-refs.ts";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import { unreachable } from "#agent/base/assert.ts";
import { caCredentialOf } from "#agent/base/net/tls-settings.ts";
import type { Problem } from "#agent/base/result.ts";
import { accountOf } from "#agent/policy/authz/identity-parts.ts";
import { namesPartner } from "#agent/policy/authz/partners.ts";
import { qualifiedGateway } from "#agent/policy/compile/routes/routes.ts";
import { type Policy, policyScopeOf } from "#agent/policy/compile/workloads/policy-targets.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { hostsIn, isGateway as isGatewayWorkload } from "#registry/changes/rule-references.ts";
import {
  backing,
  baseOf,
  documentsOf,
  inNamespace,
  labelled,
  ofKind,
  resolverOf,
} from "#registry/model/document-index.ts";
import { listCredentials } from "#registry/model/gateway-secrets.ts";
import { memo } from "#registry/model/incremental.ts";
import { declaredAccounts, declaredMeshOf, readPrincipal } from "./declared-mesh.ts";
import { suggestName } from "./name-advice.ts";
import { sourcesOf } from "./partner-exports.ts";

/** Each suggestion reads all names of its type. */
const SUGGESTIONS_MAX = 8;
const WARNINGS_PER_RESOURCE_MAX = 8;
/** Building one list may read all workloads. References that need a further list are not checked. */
const LISTS_MAX = 256;

/** An apply lints its unchanged resources too. */
const references = new WeakMap<ResourceDocument, readonly Reference[]>();

interface Lookup {
  readonly noun: string;
  readonly name: string;
  /** Another name that satisfies the reference. */
  readonly alias?: string;
  /** Continues "which". */
  readonly absence: string;
  /** Lookups with the same noun and scope share their list. */
  readonly scope?: string;
  /** Undefined: the names are unknown, or another warning covers their absence. */
  list(): Iterable<string> | undefined;
}

export class KnownNames {
  readonly #candidate: Candidate;
  readonly #documents: readonly ResourceDocument[];

  readonly #lists = new Map<string, ReadonlySet<string> | undefined>();
  #suggestionsLeft = SUGGESTIONS_MAX;

  constructor(candidate: Candidate) {
    this.#candidate = candidate;
    this.#documents = documentsOf(candidate.state.resources);
  }

  lint(document: ResourceDocument): Problem[] {
    const found: Problem[] = [];
    for (const [path, lookup] of this.#lookupsIn(document)) {
      if (lookup === undefined || lookup.name.includes("*")) continue;
      const { noun, name, absence, alias = name } = lookup;
      const known = this.#names(lookup);
      if (known === undefined || known.has(name) || known.has(alias)) continue;
      const reason = `names the ${noun} ${name}, which ${absence}${this.#advice(name, known)}`;
      found.push({ document: titleOf(document), path, reason, severity: "warning" });
      if (found.length === WARNINGS_PER_RESOURCE_MAX) break;
    }
    return found;
  }

  *#lookupsIn(document: ResourceDocument): Iterable<[path: string, Lookup | undefined]> {
    const [path, labels] = selectorOf(document);
    const { namespace } = document.metadata;
    const workloads = this.#ofKind("Workload");
    // An index finds most targets, and a list of all names is then not needed.
    const isFound =
      document.kind !== "Gateway" && labelled(workloads, namespace, labels).length > 0;
    if (Object.keys(labels).length > 0 && !isFound) yield [path, this.#selector(labels, document)];
    const { targetRefs = [] } = document.spec as Pick<AuthorizationPolicySpec, "targetRefs">;
    // A BackendTLSPolicy applies at the client, so its target needs no Workload. Its compiler checks it.
    for (const [i, target] of document.kind === "BackendTLSPolicy" ? [] : targetRefs.entries())
      if (target.kind !== "Service" || backing(workloads, namespace, target.name).length === 0)
        yield [`spec.targetRefs[${i}].name`, this.#target(target, namespace)];
    yield* this.#referencesIn(document);
  }

  /** The namespaces and accounts in a source that names a partner are unknown here. */
  *#referencesIn(document: ResourceDocument): Iterable<[path: string, Lookup | undefined]> {
    const ofPartners: string[] = [];
    for (const { path, source } of sourcesOf(document)) {
      if (this.#partners.some((name) => namesPartner(source, name))) ofPartners.push(path);
      for (const [i, name] of (source.trustDomains ?? []).entries())
        yield [`${path}.trustDomains[${i}]`, this.#trustDomain(name)];
    }
    for (const one of references.getOrInsertComputed(document, referencesIn))
      if (one.type === "principal" || !ofPartners.some((path) => one.path.startsWith(path)))
        yield [one.path, this.#lookup(one, document)];
  }

  #trustDomain(name: string): Lookup | undefined {
    const list = () => [this.#candidate.mesh.trustDomain, ...this.#partners];
    const absence = "is not this mesh's or a partner's";
    return name === "cluster.local" ? undefined : { noun: "trust domain", name, absence, list };
  }

  get #partners(): string[] {
    return this.#ofKind("TrustDomain").map(({ metadata }) => metadata.name);
  }

  #selector(wanted: Labels, { kind, metadata: { namespace } }: ResourceDocument): Lookup {
    const isRoot = namespace === this.#candidate.mesh.rootNamespace;
    const isGateway = kind === "Gateway";
    const isEverywhere = isGateway || (isRoot && !isKindWith(kind, "rootSelector", "namespace"));
    const keys = Object.keys(wanted);
    const textOf = (labels: Labels, all = keys) =>
      all.map((key) => `${key}: ${labels[key]}`).join(", ");
    const list = () =>
      [
        ...this.#ofKind("Workload"),
        ...(kind === "ServiceEntry" ? this.#ofKind("WorkloadEntry") : []),
      ]
        .filter((one) =>
          isGateway ? isGatewayWorkload(one) : isEverywhere || one.metadata.namespace === namespace,
        )
        .flatMap(({ metadata, spec }) => {
          const labels = { ...metadata.labels, ...(spec as { labels?: Labels }).labels };
          // The single labels are suggestions for a mistyped key.
          return [textOf(labels), ...Object.keys(labels).map((key) => textOf(labels, [key]))];
        });
    const which = isGateway
      ? " with `process: {agent: true}`"
      : isEverywhere
        ? ""
        : ` of namespace ${namespace}`;
    const absence = `no Workload${which} has, so this ${kind} ${WITHOUT_WORKLOAD[kind] ?? "has no effect"}`;
    return { noun: "labels", name: textOf(wanted), absence, scope: `${absence} ${keys}`, list };
  }

  #target({ kind, name }: TargetRef, namespace: string): Lookup {
    const ofNamespace = (own: string) =>
      this.#ofKind(own).filter(({ metadata }) => metadata.namespace === namespace);
    const isRoot = namespace === this.#candidate.mesh.rootNamespace;
    const list = {
      Service: () =>
        ofNamespace("Workload").flatMap(
          (one) => readWorkload(one).services?.map((it) => it.name) ?? [],
        ),
      ServiceEntry: () =>
        ofNamespace(kind).flatMap((one) =>
          specOf(one, "ServiceEntry").workloadSelector ? one.metadata.name : [],
        ),
      Gateway: () => ofNamespace("KubernetesGateway").map(({ metadata }) => metadata.name),
      GatewayClass: () =>
        (isRoot ? this.#ofKind("KubernetesGateway") : []).map(
          (one) => readKubernetesGateway(one).gatewayClassName,
        ),
    }[kind];
    const absence = `a policy in namespace ${namespace} cannot target: it must be ${TARGETS[kind]}`;
    return { noun: kind, name, absence, scope: namespace, list };
  }

  #advice(name: string, known: ReadonlySet<string>): string {
    const meant = this.#suggestionsLeft-- > 0 ? suggestName(name, [...known]) : undefined;
    return meant === undefined ? "" : `: did you mean \`${meant}\`?`;
  }

  #names({ noun, scope, list }: Lookup): ReadonlySet<string> | undefined {
    const key = `${noun} ${scope}`;
    if (!this.#lists.has(key) && (scope === undefined || this.#lists.size < LISTS_MAX)) {
      const names = list();
      this.#lists.set(key, names instanceof Set ? names : names && new Set(names));
    }
    return this.#lists.get(key);
  }

  #lookup({ type, name }: Reference, document: ResourceDocument): Lookup | undefined {
    const { state, mesh } = this.#candidate;
    const { namespace } = document.metadata;
    switch (type) {
      case "secret":
      case "caSecret": {
        const effect =
          document.kind === "OIDCAuthentication"
            ? "logins fail"
            : "TLS fails unless the hosts have it as files";
        const absence = `the config server does not store, so ${effect}`;
        const alias = type === "caSecret" ? caCredentialOf(name) : name;
        return { noun: "secret", name, alias, absence, list: () => listCredentials(state.secrets) };
      }
      case "principal": {
        const { account, otherDomain } = readPrincipal(name, mesh.trustDomain, this.#partners);
        if (otherDomain !== undefined) return this.#trustDomain(otherDomain);
        return account ? this.#account(account) : undefined;
      }
      case "account":
        return this.#account(name.includes("/") ? name : `${namespace}/${name}`);
      case "namespace":
        return this.#namespace(name);
      case "gateway": {
        if (name === "mesh") return undefined;
        const list = () => this.#ofKind("Gateway").map(qualifiedNameOf);
        return { noun: "Gateway", name: qualifiedGateway(name, namespace), absence: MISSING, list };
      }
      case "plugin": {
        const list = () => PLUGIN_KINDS.flatMap((kind) => this.#ofKind(kind)).map(qualifiedNameOf);
        return { noun: "plug-in", name, absence: MISSING, list };
      }
      case "service": {
        const { services } = this.#candidate.catalog;
        const list = () => serviceHosts(services, this.#ofKind("ServiceEntry"));
        return { noun: "service", name: this.#resolve(name, namespace), absence: MISSING, list };
      }
      case "workloadLabel": {
        const list = () => labelPairs(this.#ofKind("Workload"));
        return { noun: "label", name, absence: "no Workload has", list };
      }
      case "workloadPort": {
        const list = () => this.#selectedPorts(document);
        return {
          noun: "port",
          name,
          absence: "no selected Workload listens on",
          scope: titleOf(document),
          list,
        };
      }
      case "calledPort": {
        const absence = "none of its hosts or Gateways has";
        const list = () => this.#calledPorts(document);
        return { noun: "port", name, absence, scope: titleOf(document), list };
      }
      case "endpointLabel":
      case "servicePort":
        return this.#inService(
          type,
          name,
          this.#resolve(readDestinationRule(document).host, namespace),
        );
      default:
        return unreachable(type);
    }
  }

  /** The accounts of a cluster's client pods are unknown. */
  #account(name: string): Lookup | undefined {
    const { trustedNamespaces } = this.#candidate.publication.facts.pods;
    if (trustedNamespaces.includes(name.split("/")[0] ?? "")) return undefined;
    return {
      noun: "service account",
      name,
      absence: NO_OWNER,
      list: () => this.#accounts,
    };
  }

  #namespace(name: string): Lookup | undefined {
    if (inNamespace(this.#documents, name).length > 0) return undefined;
    return { noun: "namespace", name, absence: NO_OWNER, list: () => this.#namespaces() };
  }

  get #accounts(): ReadonlySet<string> {
    const { state, mesh } = this.#candidate;
    return knownAccounts(baseOf(this.#documents), state.hosts, mesh.trustDomain);
  }

  #inService(type: Reference["type"], name: string, host: string): Lookup {
    const { services, endpoints } = this.#candidate.catalog;
    if (type === "servicePort") {
      const list = () =>
        services.find((service) => service.host === host)?.ports.map(({ port }) => `${port}`);
      return { noun: "port", name, absence: `${host} does not have`, scope: host, list };
    }
    const list = () =>
      endpoints.get(host)?.length ? endpoints.get(host)?.flatMap(pairsOf) : undefined;
    return { noun: "label", name, absence: `no endpoint of ${host} has`, scope: host, list };
  }

  #namespaces(): string[] {
    const { catalog, mesh } = this.#candidate;
    return [
      ...[".", "~", SYSTEM_NAMESPACE, mesh.rootNamespace],
      ...this.#accounts.values().map((account) => account.split("/")[0] ?? ""),
      ...this.#candidate.publication.facts.pods.trustedNamespaces,
      ...catalog.services.map(({ namespace }) => namespace),
      ...this.#documents.map(({ metadata }) => metadata.namespace),
    ];
  }

  /** Undefined for a mesh-wide policy, which may name the ports of future workloads. */
  #selectedPorts({ metadata: { namespace }, spec }: ResourceDocument): string[] | undefined {
    const { rootNamespace } = this.#candidate.mesh;
    if (namespace === rootNamespace || limitsOutbound(spec)) return undefined;
    const selected = declaredMeshOf(this.#documents)
      .workloadsIn(namespace)
      .filter((workload) => policyScopeOf({ namespace, spec } as Policy, workload, rootNamespace));
    if (selected.some((workload) => workload.spec.dynamicPorts !== undefined)) return undefined;
    const ports = selected.flatMap(({ backs, serves }) => [
      ...backs.flatMap(({ ports }) => ports),
      ...serves.map(({ port }) => port),
    ]);
    return ports.length === 0 ? undefined : ports.map(String);
  }

  /** Undefined for a delegate, and if a host or a Gateway is not in the catalog. */
  #calledPorts(document: ResourceDocument): string[] | undefined {
    const { namespace } = document.metadata;
    const { hosts = [], gateways = [] } = readVirtualService(document);
    const named = referencesIn(document).flatMap(({ type, name }) =>
      type === "gateway" ? name : [],
    );
    const bound = new Set(gateways.length === 0 ? ["mesh", ...named] : named);
    const meshHosts = bound.delete("mesh") ? hosts : [];
    const hostNames = new Set(meshHosts.map((host) => this.#resolve(host, namespace)));
    const gatewayNames = new Set([...bound].map((name) => qualifiedGateway(name, namespace)));
    const ports = [
      ...this.#candidate.catalog.services
        .filter(({ host }) => hostNames.has(host))
        .map((service) => service.ports.map(({ port }) => port)),
      ...this.#ofKind("Gateway")
        .filter((gateway) => gatewayNames.has(qualifiedNameOf(gateway)))
        .map((gateway) => readGateway(gateway).servers.map(({ port }) => port.number)),
    ];
    const isComplete = hosts.length > 0 && ports.length === hostNames.size + gatewayNames.size;
    return isComplete ? ports.flat().map(String) : undefined;
  }

  #resolve(host: string, namespace: string): string {
    return resolverOf(this.#candidate.catalog.services).resolve(host, namespace);
  }

  #ofKind(kind: string): readonly ResourceDocument[] {
    return ofKind(this.#documents, kind);
  }
}

/** The ports of outbound requests belong to other workloads. */
const limitsOutbound = (spec: unknown): boolean =>
  (spec as RateLimitSpec | undefined)?.limits?.some(({ outbound }) => outbound) === true;

/** By kind: the consequence if a selector matches no Workload. */
const WITHOUT_WORKLOAD: { readonly [kind: string]: string } = {
  ServiceEntry: "finds no endpoint",
  Gateway: "is served by no host",
};

const TARGETS: Readonly<Record<TargetRef["kind"], string>> = {
  Service: "a service of a Workload there",
  ServiceEntry: "a ServiceEntry with a workloadSelector there",
  Gateway: "a Gateway of the Gateway API there",
  GatewayClass: `the class of a Gateway, and the policy in namespace ${ROOT_NAMESPACE}`,
};

/** The selector's field path and labels. No labels: the document does not select by label. */
function selectorOf({ kind, spec }: ResourceDocument): readonly [path: string, wanted: Labels] {
  type Selector = { readonly labels?: Labels; readonly matchLabels?: Labels };
  const { selector = {}, workloadSelector: own } = spec as Record<string, Selector | undefined>;
  if (kind === "Gateway") return ["spec.selector", selector as Labels];
  if (own?.labels) return ["spec.workloadSelector.labels", own.labels];
  return [
    `spec.${own ? "workloadSelector" : "selector"}.matchLabels`,
    (own ?? selector).matchLabels ?? {},
  ];
}

const MISSING = "does not exist";
const NO_OWNER = "no Workload or host has";

const pairsOf = ({ labels = {} }: { readonly labels?: Labels | undefined }): string[] =>
  Object.entries(labels).map((pair) => pair.join("="));

/** As `NAMESPACE/ACCOUNT`. */
const knownAccounts = memo(
  (base: readonly ResourceDocument[], hosts: Candidate["state"]["hosts"], trustDomain: string) =>
    new Set([
      ...declaredAccounts(base),
      ...hosts.flatMap(({ name, serviceAccounts }) =>
        serviceAccounts.concat(accountOf(hostIdentity(trustDomain, name)) ?? []),
      ),
    ]),
);

const serviceHosts = memo(
  (services: Candidate["catalog"]["services"], entries: readonly ResourceDocument[]) =>
    new Set([...services.map(({ host }) => host), ...entries.flatMap(hostsIn)]),
);

const labelPairs = memo(
  (workloads: readonly ResourceDocument[]) =>
    new Set(workloads.flatMap(({ metadata }) => pairsOf(metadata))),
);
