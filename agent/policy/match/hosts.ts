// Service naming: resolves the hosts in rules, lists each service's DNS names, builds its SNI name,
// and matches wildcards.
import { addTo } from "#agent/base/add-to.ts";
import { isPublicTopLevel } from "./public-top-level.ts";

interface Named {
  readonly host: string;
  readonly name: string;
  readonly namespace: string;
  /** As in CatalogService. */
  readonly isDiscovered?: true | undefined;
  readonly isForeign?: true | undefined;
}

export const meshHost = (name: string, namespace: string): string => `${name}.${namespace}.mesh`;

const LABEL = /^[a-z0-9-]{1,63}$/;

/** The service's part of the SNI (agent/api/session/mesh-wire.ts). A ServiceEntry's host has dots, which become dashes. */
export const wireName = ({ name, host }: Pick<Named, "name" | "host">): string =>
  LABEL.test(name)
    ? name
    : host
        .toLowerCase()
        .replace(/[^a-z0-9-]/g, "-")
        .slice(0, 63);

export const isMeshHost = ({ host, name, namespace }: Named): boolean =>
  host === meshHost(name, namespace);

/** Orders namespaces by their claim to a bare name: `default` first, then the others by name. */
const byPrecedence = (namespaces: Iterable<string>): string[] =>
  [...new Set(namespaces)].sort((a, b) => {
    if (a === "default" || b === "default") return a === b ? 0 : a === "default" ? -1 : 1;
    return a < b ? -1 : 1;
  });

/**
 * Returns all DNS names of each service, canonical first. Bare names resolve only to services in
 * local namespaces. `NAME.service.consul` prefers those, then any namespace. A discovered service
 * never takes a name from a service declared here.
 */
export function dnsNames(
  services: readonly Named[],
  localNamespaces: Iterable<string>,
): readonly (readonly string[])[] {
  const local = byPrecedence(["default", ...localNamespaces]);
  const all = byPrecedence(services.map((s) => s.namespace));
  const others = all.filter((namespace) => !local.includes(namespace));
  const rank = new Map([...local, ...others].map((namespace, i) => [namespace, i]));
  const rankOf = ({ namespace, isDiscovered }: Named): number => {
    const position = rank.get(namespace) ?? rank.size;
    if (isDiscovered !== true) return position;
    // Within the local namespaces, and within the others, a discovered service ranks behind all
    // declared ones.
    return position < local.length ? local.length - 1 / (position + 2) : rank.size + position;
  };
  const firstOf = (some: readonly Named[]): ReadonlyMap<string, Named> => {
    const found = new Map<string, Named>();
    for (const service of some) {
      const known = found.get(service.name);
      if (known === undefined || rankOf(service) < rankOf(known)) found.set(service.name, service);
    }
    return found;
  };
  const aliased = services.filter((one) => isMeshHost(one) && !isPublicTopLevel(one.namespace));
  const [first, inConsul] = [firstOf(aliased), firstOf(withConsulName(aliased))];
  const hosts = new Set(services.map((s) => s.host));
  return services.map((service) => {
    const { host, name, namespace } = service;
    if (!isMeshHost(service)) return [host];
    const isPublic = isPublicTopLevel(namespace);
    const names = isPublic ? [host] : [host, `${name}.${namespace}`];
    if (!isPublic || service.isForeign) names.push(`${name}.${namespace}.svc.cluster.local`);
    if (inConsul.get(name) === service) names.push(`${name}.service.consul`);
    if (first.get(name) === service && rankOf(service) < local.length) names.push(name);
    // A ServiceEntry's explicit host takes precedence over an identical alias.
    return names.filter((alias) => alias === host || !hosts.has(alias));
  });
}

/**
 * Returns Service.namesakes for each service. `names` is the result of dnsNames(). As there, a
 * discovered service takes no name from a declared one.
 */
export function namesakesOf(
  services: readonly Named[],
  names: readonly (readonly string[])[],
  localNamespaces: readonly string[],
): readonly (Readonly<Record<string, readonly string[]>> | undefined)[] {
  const local = new Set(localNamespaces.filter((one) => !isPublicTopLevel(one)));
  const byName = Map.groupBy(
    services.filter((one) => isMeshHost(one) && local.has(one.namespace)),
    ({ name }) => name,
  );
  return services.map((holder, at) => {
    const others = (isMeshHost(holder) ? (byName.get(holder.name) ?? []) : []).filter(
      (one) => one !== holder && (holder.isDiscovered === true || one.isDiscovered !== true),
    );
    if (others.length === 0) return undefined;
    const found = [holder.name, `${holder.name}.service.consul`]
      .filter((name) => names[at]?.includes(name))
      .map((name) => [name, others.map(({ namespace }) => namespace)] as const);
    return found.length === 0 ? undefined : Object.fromEntries(found);
  });
}

/**
 * The services eligible for `NAME.service.consul`. A task's author must not take that name from a
 * declared service of any namespace.
 */
function withConsulName(services: readonly Named[]): readonly Named[] {
  const reserved = new Set(services.flatMap(({ name, isForeign }) => (isForeign ? [] : name)));
  return services.filter(({ name, isForeign }) => !(isForeign && reserved.has(name)));
}

/** Resolves the hosts in rules to services. */
export class HostResolver {
  readonly #byHost: ReadonlyMap<string, number>;
  readonly #namespacesOf = new Map<string, string[]>();
  /** Hosts that were only discovered, not declared. */
  readonly #found: ReadonlySet<string>;

  constructor(services: readonly Named[]) {
    this.#byHost = new Map(services.map(({ host }, i) => [host, i]));
    this.#found = new Set(services.flatMap(({ host, isDiscovered }) => (isDiscovered ? host : [])));
    for (const service of withConsulName(services.filter(isMeshHost))) {
      addTo(this.#namespacesOf, service.name, service.namespace);
    }
  }

  /** Returns the index of the service that `host` names in a rule of this namespace. */
  find(host: string, namespace: string): number | undefined {
    return this.#byHost.get(this.resolve(host, namespace));
  }

  /**
   * Returns the canonical host, whether or not the service exists. Short names are in the rule's
   * namespace, as in Istio. Wildcards keep their `*`.
   */
  resolve(written: string, namespace: string): string {
    const host = written.toLowerCase().replace(/\.$/, "");
    if (!host.includes(".") && host !== "*") {
      const own = meshHost(host, namespace);
      // A ServiceEntry with that short name takes precedence over a discovered service, as in DNS.
      const isDeclared = this.#byHost.has(own) && !this.#found.has(own);
      return !isDeclared && this.#byHost.has(host) ? host : own;
    }
    if (this.#byHost.has(host)) return host;
    const cluster = /^(.+)\.svc(?:\.cluster\.local)?$/.exec(host);
    if (cluster !== null) return `${cluster[1]}.mesh`;
    const consul = /^([^.]+)\.service\.consul$/.exec(host);
    if (consul !== null) return this.#consulHost(consul[1] ?? "", namespace);
    return this.#byHost.has(`${host}.mesh`) ? `${host}.mesh` : host;
  }

  /**
   * Like resolve(), for an address that Envoy looks up in a pod's DNS. The pod's search domains
   * also complete it to a ServiceEntry's `NAME.NAMESPACE.svc.cluster.local`.
   */
  resolveAddress(written: string, namespace: string): string {
    const resolved = this.resolve(written, namespace);
    const completed = [`.${namespace}.svc`, ".svc", ""].map(
      (domain) => `${written.toLowerCase()}${domain}.cluster.local`,
    );
    return [resolved, ...completed].find((host) => this.#byHost.has(host)) ?? resolved;
  }

  #consulHost(name: string, namespace: string): string {
    const known = this.#namespacesOf.get(name) ?? [];
    const found = known.includes(namespace) ? namespace : byPrecedence(known)[0];
    return meshHost(name, found ?? namespace);
  }
}

/** True if the name matches the wildcard and is a valid DNS name. */
export const isNameBelow = (pattern: string, name: string): boolean =>
  wildcardMatches(pattern, name) &&
  name.length <= 253 &&
  name.split(".").every((label) => /^[a-z0-9_-]{1,63}$/.test(label));

/**
 * Matches wildcards such as `*.default.mesh`, `*-dev.org` and `*` against any longer host with that
 * suffix. `host` may itself be a wildcard. For the host of a service, use coversHost().
 */
export const wildcardMatches = (pattern: string, host: string): boolean =>
  pattern === "*" ||
  (pattern.startsWith("*") && host.length >= pattern.length && host.endsWith(pattern.slice(1)));

/** The Kubernetes form of a canonical host or wildcard. A name outside `.mesh` stays as it is. */
export const kubernetesHost = (host: string): string =>
  host.endsWith(".mesh") ? `${host.slice(0, -".mesh".length)}.svc.cluster.local` : host;

/**
 * True if a rule's host names the service, or is a wildcard over its canonical or its Kubernetes
 * name. So `*.local` covers `web.shop.mesh` as well as `printer.local`.
 */
export const coversHost = (pattern: string, host: string): boolean =>
  pattern === host ||
  wildcardMatches(pattern, host) ||
  (pattern.startsWith("*") && wildcardMatches(kubernetesHost(pattern), kubernetesHost(host)));

/** Orders the wildcards of coversHost(): `*.mesh` precedes `*.cluster.local`. */
export const mostSpecificFirst = (a: string, b: string): number =>
  kubernetesHost(b).length - kubernetesHost(a).length;

/**
 * Normalises a host or pattern for policies, as routes do: lower case, without a trailing dot. The
 * port is kept.
 */
export function comparedHost(text: string): string {
  const lower = text.toLowerCase();
  if (lower.endsWith(".")) return lower.slice(0, -1);
  const dot = lower.indexOf(".:");
  return dot < 0 ? lower : lower.slice(0, dot) + lower.slice(dot + 1);
}

/** Normalises an authority: lower case, without port, trailing dot or IPv6 brackets. */
export function bareHost(authority: string): string {
  const lower = authority.toLowerCase();
  if (lower.startsWith("[")) return lower.slice(1, lower.indexOf("]"));
  const colon = lower.indexOf(":");
  const host = colon < 0 ? lower : lower.slice(0, colon);
  return host.endsWith(".") ? host.slice(0, -1) : host;
}

/**
 * True if an endpoint's address is a host name from a discovery source. Only such a name is absolute,
 * like the target of a CNAME: the compiler removes the trailing dot from the names in resources.
 */
export const isDiscoveredName = (address: string): boolean => address.endsWith(".");
