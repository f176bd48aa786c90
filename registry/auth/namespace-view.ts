// Looks up which services a namespace owns and which hosts admins have shared with it. Pure; used
// by writer-rules.ts.

import { kindOf } from "#agent/api/kinds.ts";
import {
  readGateway,
  readKubernetesGateway,
  readRequestAuthentication,
  readServiceEntry,
  readTaskWorkload,
  readWorkload,
} from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { partnerOfHost } from "#agent/api/security/federation.ts";
import { type GuardedProvider, guardedProviders } from "#agent/api/telemetry/provider-headers.ts";
import { readServerHost } from "#agent/policy/compile/gateways/gateway-servers.ts";
import {
  type NamespaceLabels,
  namespaceLabels,
  selectsNamespace,
} from "#agent/policy/compile/inputs/namespace-selector.ts";
import { keyUrlsOf } from "#agent/policy/compile/workloads/request-authentication.ts";
import { isExportedTo } from "#agent/policy/match/exported.ts";
import {
  coversHost,
  HostResolver,
  kubernetesHost,
  meshHost,
  wildcardMatches,
} from "#agent/policy/match/hosts.ts";

/** Fully qualified names. Later declarations cannot change which service they mean. */
const FULL_NAME = /\.(?:mesh|svc\.cluster\.local)\.?$/i;
/** An invalid namespace name. A listener that accepts it accepts routes from any namespace. */
const UNRELATED_NAMESPACE = "-";

/** Ends the host of `NAME.service.consul`, which a service of any namespace may have. */
const ANY_NAMESPACE = ".*.mesh";

export interface ServerHost {
  readonly host: string;
  readonly port: number;
  /** The only namespace that may route the host. Undefined: the server accepts routes of all namespaces. */
  readonly namespace: string | undefined;
}

/**
 * Serializes the part of a resource that grants services and hosts to a namespace. Empty if the
 * resource grants none. Empty for a Namespace too: its labels attach or detach a route, and never
 * change which listener the route names.
 */
export function sharedBy(document: ResourceDocument | undefined): string {
  if (document === undefined) return "";
  const kind = kindOf(document);
  if (kind === "Workload" || kind === "TaskWorkload") return serviceNamesOf(document).join();
  if (kind === "MeshConfig") return JSON.stringify(guardedProviders(document));
  const isSharing = ["ServiceEntry", "Gateway", "KubernetesGateway"].includes(kind);
  return isSharing ? JSON.stringify(document.spec) : "";
}

function serviceNamesOf(document: ResourceDocument): readonly string[] {
  const read = document.kind === "Workload" ? readWorkload : readTaskWorkload;
  return (read(document).services ?? []).map(({ name }) => name);
}

interface MeshIndex {
  readonly byKind: ReadonlyMap<string, readonly ResourceDocument[]>;
  readonly hosts: HostResolver;
  readonly labelsOf: NamespaceLabels;
  /** `hosts` has each canonical host that the provider's service may mean. */
  readonly providers: readonly (GuardedProvider & { readonly hosts: readonly string[] })[];
}

export class NamespaceView {
  readonly name: string;
  readonly #index: MeshIndex;
  readonly #allowsDangling: boolean;

  private constructor(name: string, index: MeshIndex, allowsDangling: boolean) {
    this.name = name;
    this.#index = index;
    this.#allowsDangling = allowsDangling;
  }

  /**
   * The view for checking a writer's change. `documents` holds all resources of the mesh before the
   * change.
   */
  static forWriting(name: string, documents: readonly ResourceDocument[]): NamespaceView {
    return new NamespaceView(name, indexOf(documents), false);
  }

  /**
   * The view for checking stored resources. The namespace still owns a deleted service's short name
   * until a ServiceEntry claims it.
   */
  static forStored(documents: readonly ResourceDocument[]): (name: string) => NamespaceView {
    const index = indexOf(documents);
    return (name) => new NamespaceView(name, index, true);
  }

  /** A provider with secret headers that workloads of this namespace may serve, if any. */
  get providerWithHeaders(): string | undefined {
    return this.#index.providers.find(
      ({ hasHeaders, hosts }) => hasHeaders && hosts.some(this.#mayServe),
    )?.service;
  }

  /** A guarded provider to which a DestinationRule of this namespace for `host` may apply, if any. */
  providerMatching(host: string): string | undefined {
    const pattern = this.resolve(host);
    const matches = (one: string): boolean =>
      coversHost(pattern, one) || (one.endsWith(ANY_NAMESPACE) && mayMeanConsulName(pattern, one));
    return this.#index.providers.find(({ hosts }) => hosts.some(matches))?.service;
  }

  /** A guarded provider whose host several namespaces declare for this one, if any. */
  get ambiguousProvider(): string | undefined {
    const isAmbiguous = (host: string): boolean => {
      const namespaces = this.#all("ServiceEntry")
        .filter((entry) => hostsOf(entry).includes(host) && this.#isVisible(entry))
        .map(({ metadata }) => metadata.namespace);
      return new Set(namespaces).size > 1;
    };
    return this.#index.providers.find(({ hosts }) => hosts.some(isAmbiguous))?.service;
  }

  #isVisible(entry: ResourceDocument): boolean {
    return isExportedTo(this.name, entry.metadata.namespace, readServiceEntry(entry).exportTo);
  }

  readonly #mayServe = (host: string): boolean =>
    host.endsWith(ANY_NAMESPACE) ||
    /^[^.]+\.([^.]+)\.mesh$/.exec(host)?.[1] === this.name ||
    // A writer's labels decide which of its Workloads such an entry selects.
    this.#all("ServiceEntry").some(
      (entry) =>
        entry.metadata.namespace === this.name &&
        readServiceEntry(entry).workloadSelector !== undefined &&
        hostsOf(entry).some((one) => one === host || wildcardMatches(one, host)),
    );

  /**
   * True for a service of this namespace, and for `*.NAMESPACE.mesh` unless that also covers the
   * Kubernetes name of a ServiceEntry, which only admins may route for others.
   */
  owns(host: string): boolean {
    if (this.namespaceOf(host) !== this.name) return false;
    if (!host.startsWith("*")) return true;
    const pattern = kubernetesHost(this.resolve(host));
    return !this.#all("ServiceEntry")
      .flatMap(hostsOf)
      .some((name) => wildcardMatches(pattern, name));
  }

  /**
   * The namespace of the mesh service that `host` refers to in a rule of namespace `within`.
   * Undefined: it is no mesh service, or a later ServiceEntry could change its meaning.
   */
  namespaceOf(host: string, within = this.name): string | undefined {
    const isStable = FULL_NAME.test(host) || this.#index.hosts.find(host, within) !== undefined;
    if (!isStable && !this.#allowsDangling) return undefined;
    return /^[^.]+\.([^.]+)\.mesh$/.exec(this.#index.hosts.resolve(host, within))?.[1];
  }

  /** True for a service of the mesh or a partner, and for a host of a ServiceEntry that is exported to this namespace. */
  sees(host: string): boolean {
    if (this.namespaceOf(host) !== undefined) return true;
    const meant = this.#index.hosts.resolve(host, this.name);
    const isDeclared = this.#index.hosts.find(host, this.name) !== undefined;
    if (!isDeclared && partnerOfHost(meant)) return true;
    return this.#all("ServiceEntry").some(
      (entry) =>
        hostsOf(entry).some(
          (one) => one === meant || (!isDeclared && wildcardMatches(one, meant)),
        ) && this.#isVisible(entry),
    );
  }

  /** True if `exportTo` hides a resource from all other namespaces. */
  isPrivate(exportTo: readonly string[] = []): boolean {
    return exportTo.length > 0 && exportTo.every((to) => to === "." || to === this.name);
  }

  /** The hosts of all servers of an Istio Gateway (`NAMESPACE/NAME`). */
  hostsAt(gateway: string): readonly ServerHost[] {
    const found = this.#find("Gateway", gateway);
    if (found === undefined) return [];
    return readGateway(found).servers.flatMap(({ hosts, port }) =>
      hosts.map(readServerHost).map(({ host, namespace }) => ({
        host,
        port: port.number,
        namespace: namespace === "." ? found.metadata.namespace : namespace,
      })),
    );
  }

  /** Resolves a host in a rule of this namespace to its canonical name. */
  resolve(host: string): string {
    return this.#index.hosts.resolve(host, this.name);
  }

  /**
   * True if this Gateway API listener accepts routes only from selected namespaces, including this
   * one.
   */
  hasListener(gateway: string, listener: string): boolean {
    const found = this.#find("KubernetesGateway", gateway);
    const spec = found && readKubernetesGateway(found).listeners.find((l) => l.name === listener);
    if (found === undefined || spec === undefined) return false;
    const accepts = (namespace: string): boolean =>
      selectsNamespace(
        spec.allowedRoutes?.namespaces ?? {},
        found.metadata.namespace,
        namespace,
        this.#index.labelsOf,
      );
    return accepts(this.name) && !accepts(UNRELATED_NAMESPACE);
  }

  /** True if a RequestAuthentication already makes agents and servers fetch keys from this URL. */
  fetchesKeysFrom(url: string): boolean {
    return this.#all("RequestAuthentication").some((document) =>
      keyUrlsOf(readRequestAuthentication(document)).includes(url),
    );
  }

  #all(kind: string): readonly ResourceDocument[] {
    return this.#index.byKind.get(kind) ?? [];
  }

  #find(kind: string, qualifiedName: string): ResourceDocument | undefined {
    return this.#all(kind).find(
      ({ metadata }) => `${metadata.namespace}/${metadata.name}` === qualifiedName,
    );
  }
}

function indexOf(documents: readonly ResourceDocument[]): MeshIndex {
  const byKind = Map.groupBy<string, ResourceDocument>(documents, kindOf);
  const all = (kind: string) => byKind.get(kind) ?? [];
  const declared = [...all("Workload"), ...all("TaskWorkload")].flatMap((document) => {
    const { namespace } = document.metadata;
    return serviceNamesOf(document).map((name) => ({
      name,
      namespace,
      host: meshHost(name, namespace),
    }));
  });
  const entries = all("ServiceEntry").flatMap((document) =>
    hostsOf(document).map((host) => ({ host, name: host, namespace: "" })),
  );
  const hosts = new HostResolver([...declared, ...entries]);
  const providers = all("MeshConfig").flatMap((config) =>
    guardedProviders(config).map((provider) => {
      const [host = "", within = config.metadata.namespace] = provider.service.split("/").reverse();
      return { ...provider, hosts: possibleHosts(host, within, hosts) };
    }),
  );
  const labelsOf = namespaceLabels(all("Namespace").map(({ metadata }) => metadata));
  return { byKind, hosts, labelsOf, providers };
}

/** The index has no discovered services, and those can give a name another meaning. */
function possibleHosts(written: string, within: string, hosts: HostResolver): string[] {
  const host = hosts.resolve(written, within);
  const name = /^([^.]+)\.service\.consul\.?$/i.exec(written)?.[1]?.toLowerCase();
  if (name !== undefined && host.endsWith(".mesh")) return [host, `${name}${ANY_NAMESPACE}`];
  const isDeclared = hosts.find(written, within) !== undefined;
  return isDeclared || host.endsWith(".mesh") ? [host] : [host, `${host}.mesh`];
}

/** True if the pattern covers `NAME.NAMESPACE.mesh` for some namespace. `any` is `NAME.*.mesh`. */
const mayMeanConsulName = (pattern: string, any: string): boolean =>
  pattern.startsWith("*")
    ? kubernetesHost(pattern).endsWith(".svc.cluster.local")
    : pattern.startsWith(any.split("*")[0] ?? "");

const hostsOf = (entry: ResourceDocument): string[] =>
  readServiceEntry(entry).hosts.map((host) => host.toLowerCase().replace(/\.$/, ""));
