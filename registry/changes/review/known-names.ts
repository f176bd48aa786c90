// Warns about references (agent/api/references.ts) whose target the mesh lacks. Every role may list
// these names, so a warning reveals nothing. Patterns, and dissimilar trust domains, are not checked.

import { PLUGIN_KINDS } from "#agent/api/extensions/plugin-resources.ts";
import type { RateLimitSpec } from "#agent/api/ironmesh/rate-limit.ts";
import { kindOf } from "#agent/api/kinds.ts";
import { type Reference, referencesIn } from "#agent/api/references.ts";
import {
  qualifiedNameOf,
  readDestinationRule,
  readGateway,
  readVirtualService,
  titleOf,
} from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostIdentity, SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { suggest } from "#agent/api/schema/suggest.ts";
import { unreachable } from "#agent/base/assert.ts";
import { caCredentialOf } from "#agent/base/net/tls-settings.ts";
import type { Problem } from "#agent/base/result.ts";
import { accountOf } from "#agent/policy/authz/identity-parts.ts";
import { qualifiedGateway } from "#agent/policy/compile/routes/routes.ts";
import { type Policy, policyScopeOf } from "#agent/policy/compile/workloads/policy-targets.ts";
import { HostResolver } from "#agent/policy/match/hosts.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { hostsIn } from "#registry/changes/rule-references.ts";
import { listCredentials } from "#registry/model/gateway-secrets.ts";
import { DeclaredMesh, declaredAccounts } from "./declared-mesh.ts";
import { suggestName } from "./name-advice.ts";

/** Each suggestion reads all names of its type. */
const SUGGESTIONS_MAX = 8;
const WARNINGS_PER_RESOURCE_MAX = 8;
/** Building one list may read all workloads. References that need a further list are not checked. */
const LISTS_MAX = 256;

interface Lookup {
  readonly noun: string;
  readonly name: string;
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
  #resolver: HostResolver | undefined;
  #declared: DeclaredMesh | undefined;

  constructor(candidate: Candidate) {
    this.#candidate = candidate;
    this.#documents = candidate.state.resources.map(({ document }) => document);
  }

  lint(document: ResourceDocument): Problem[] {
    const found: Problem[] = [];
    for (const reference of referencesIn(document)) {
      const lookup = this.#lookup(reference, document);
      if (lookup === undefined || lookup.name.includes("*")) continue;
      const { noun, name, absence } = lookup;
      const known = this.#names(lookup);
      if (known === undefined || known.has(name)) continue;
      if (reference.type === "caSecret" && known.has(caCredentialOf(name))) continue;
      const reason = `names the ${noun} ${name}, which ${absence}${this.#advice(name, known)}`;
      found.push({
        document: titleOf(document),
        path: reference.path,
        reason,
        severity: "warning",
      });
      if (found.length === WARNINGS_PER_RESOURCE_MAX) break;
    }
    return found;
  }

  #advice(name: string, known: ReadonlySet<string>): string {
    const meant = this.#suggestionsLeft-- > 0 ? suggestName(name, [...known]) : undefined;
    return meant === undefined ? "" : `: did you mean \`${meant}\`?`;
  }

  #names({ noun, scope, list }: Lookup): ReadonlySet<string> | undefined {
    const key = `${noun} ${scope}`;
    if (!this.#lists.has(key) && (scope === undefined || this.#lists.size < LISTS_MAX)) {
      const names = list();
      this.#lists.set(key, names && new Set(names));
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
        return { noun: "secret", name, absence, list: () => listCredentials(state.secrets) };
      }
      case "principal": {
        const [, domain = "", account = ""] = /^([^/]+)\/ns\/([^/]+\/sa\/[^/]+)$/.exec(name) ?? [];
        const isLocal = [mesh.trustDomain, "cluster.local", "*"].includes(domain);
        if (isLocal) return this.#account(account.replace("/sa/", "/"));
        const list = () => [mesh.trustDomain];
        const isTypo = suggest(domain, list()) !== undefined;
        return isTypo
          ? { noun: "trust domain", name: domain, absence: "is not this mesh's", list }
          : undefined;
      }
      case "account":
        return this.#account(name.includes("/") ? name : `${namespace}/${name}`);
      case "namespace":
        return { noun: "namespace", name, absence: NO_OWNER, list: () => this.#namespaces() };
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
        const list = () => [
          ...this.#candidate.catalog.services.map(({ host }) => host),
          ...this.#ofKind("ServiceEntry").flatMap(hostsIn),
        ];
        return { noun: "service", name: this.#resolve(name, namespace), absence: MISSING, list };
      }
      case "workloadLabel": {
        const list = () => this.#ofKind("Workload").flatMap(({ metadata }) => pairsOf(metadata));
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
      list: () => knownAccounts(this.#candidate),
    };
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
      ...knownAccounts(this.#candidate).map((account) => account.split("/")[0] ?? ""),
      ...this.#candidate.publication.facts.pods.trustedNamespaces,
      ...catalog.services.map(({ namespace }) => namespace),
      ...this.#documents.map(({ metadata }) => metadata.namespace),
    ];
  }

  /** Undefined for a mesh-wide policy, which may name the ports of future workloads. */
  #selectedPorts({ metadata: { namespace }, spec }: ResourceDocument): string[] | undefined {
    const { rootNamespace } = this.#candidate.mesh;
    if (namespace === rootNamespace || limitsOutbound(spec)) return undefined;
    this.#declared ??= new DeclaredMesh(this.#documents);
    const selected = this.#declared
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
    const ofMatches = referencesIn(document).flatMap(({ type, name }) =>
      type === "gateway" ? name : [],
    );
    const bound = new Set([...(gateways.length === 0 ? ["mesh"] : gateways), ...ofMatches]);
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
    this.#resolver ??= new HostResolver(this.#candidate.catalog.services);
    return this.#resolver.resolve(host, namespace);
  }

  #ofKind(kind: string): ResourceDocument[] {
    return this.#documents.filter((document) => kindOf(document) === kind);
  }
}

/** The ports of outbound requests belong to other workloads. */
const limitsOutbound = (spec: unknown): boolean =>
  (spec as RateLimitSpec | undefined)?.limits?.some(({ outbound }) => outbound) === true;

const MISSING = "does not exist";
const NO_OWNER = "no Workload or host has";

const pairsOf = ({ labels = {} }: { readonly labels?: Labels | undefined }): string[] =>
  Object.entries(labels).map((pair) => pair.join("="));

/** As `NAMESPACE/ACCOUNT`. */
const knownAccounts = ({ state, mesh }: Candidate): string[] => [
  ...declaredAccounts(state.resources.map(({ document }) => document)),
  ...state.hosts.flatMap(({ name, serviceAccounts }) =>
    serviceAccounts.concat(accountOf(hostIdentity(mesh.trustDomain, name)) ?? []),
  ),
];
