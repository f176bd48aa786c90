// Computes where routes may send a client's calls, and which TLS they get there. Pure. It asks the
// agents' compiler which DestinationRule applies. Of a route's conditions it reads only ports and gateways.

import type { SpecOfKind } from "#agent/api/resource.ts";
import { isMeshOrImported } from "#agent/api/security/federation.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { DestinationRule, Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { qualifiedGateway } from "#agent/policy/compile/routes/routes.ts";
import type { Viewer } from "#agent/policy/compile/services/clients.ts";
import { DestinationRules } from "#agent/policy/compile/services/destination-rules.ts";
import { policyOf } from "#agent/policy/compile/services/traffic-policy.ts";
import { isExportedTo } from "#agent/policy/match/exported.ts";
import { coversHost, HostResolver, meshHost } from "#agent/policy/match/hosts.ts";
import { MATCH_WORK } from "./request-sets.ts";

export interface Call {
  readonly host: string;
  /** 0: a port that no rule names. */
  readonly port: number;
  readonly subset?: string | undefined;
}

interface ServicePort extends Call {
  readonly title: string;
  readonly name: string;
  readonly namespace: string;
  readonly isExternal: boolean;
}

export interface Route {
  readonly namespace: string;
  readonly exportTo?: readonly string[] | undefined;
  /** `mesh`, or a gateway. */
  readonly via: string;
  readonly host: string;
  /** Undefined: all ports. */
  readonly port: number | undefined;
  readonly to: readonly (Omit<Call, "port"> & { readonly port: number | undefined })[];
}

export class OutboundCalls {
  readonly hosts: HostResolver;
  readonly services: ReadonlyMap<string, readonly ServicePort[]>;
  /** By `VIA HOST`. */
  readonly routes: ReadonlyMap<string, readonly Route[]>;
  readonly #rules: DestinationRules;
  readonly #work: WorkMeter;

  constructor(sources: Sources, rootNamespace: string, work: WorkMeter) {
    const ports = servicePortsIn(sources);
    const hosts = new HostResolver(ports);
    const labelsOf = (key: string) => JSON.parse(key.slice(key.indexOf("/") + 1));
    const deps = { rootNamespace, hosts, clients: { labelsOf }, problems: new ProblemList(work) };
    this.hosts = hosts;
    this.services = Map.groupBy(ports, ({ host }) => host);
    this.routes = Map.groupBy(routesIn(sources, hosts), ({ via, host }) => `${via} ${host}`);
    this.#rules = new DestinationRules(sources.DestinationRule, deps);
    this.#work = work;
  }

  /** The declared ports at a rule's host. Either that host or a service's may be a wildcard. */
  portsAt(host: string): readonly ServicePort[] {
    const exact = this.services.get(host);
    if (exact !== undefined) return exact;
    this.#work.spend(this.services.size * MATCH_WORK);
    return [...this.services].flatMap(([own, ports]) => {
      if (coversHost(host, own)) return ports;
      return coversHost(own, host) ? ports.map((port) => ({ ...port, host })) : [];
    });
  }

  /** `tls` is `mutual` for mTLS, and `external` for TLS origination. */
  tlsOf({ namespace: own, labels }: Viewer, { host, port, subset }: Call) {
    const declared =
      host.startsWith("*") && !this.services.has(host) ? undefined : this.portsAt(host);
    const { namespace = host.split(".")[1] ?? "", isExternal = !isMeshOrImported(host) } =
      declared?.[0] ?? {};
    // Without a ServiceEntry, a call passes through without any rule.
    const isUnknown = isExternal && declared?.every((one) => one.port !== port);
    const client = `${own}/${JSON.stringify(labels)}`;
    const rule = isUnknown ? undefined : this.#rules.find(client, { host, namespace });
    const named = rule?.subsets.find(({ name }) => name === subset);
    const { tls = isExternal ? "disable" : "mutual", clientTls } = policyOf(rule, named, port);
    return { tls, clientTls };
  }

  destinationsOf(client: Viewer, { via, host }: Route, call: Call): Call[] {
    const all = this.routes.get(`${via} ${host}`) ?? [];
    this.#work.spend(all.length * MATCH_WORK);
    const matching = all.filter(
      ({ namespace, exportTo, port = call.port }) =>
        isExportedTo(client.namespace, namespace, exportTo) &&
        (via !== "mesh" || port === call.port),
    );
    if (matching.length === 0)
      return via === "mesh" ? [{ host: call.host, port: call.port, subset: undefined }] : [];
    return matching.flatMap(({ to }) =>
      to.map(({ host, port, subset }) => {
        const [only, second] = this.services.get(host) ?? [];
        return { host, port: port ?? (only && !second ? only.port : call.port), subset };
      }),
    );
  }
}

const policiesOf = ({ spec: { trafficPolicy, subsets = [] } }: Pick<DestinationRule, "spec">) =>
  [trafficPolicy, ...subsets.map((subset) => subset.trafficPolicy)].flatMap((one) => one ?? []);

export const portSettingsOf = (rule: Pick<DestinationRule, "spec">) =>
  policiesOf(rule).flatMap(({ portLevelSettings = [] }) => portLevelSettings);

export const setsTls = (rule: Pick<DestinationRule, "spec">): boolean =>
  [...policiesOf(rule), ...portSettingsOf(rule)].some(({ tls }) => tls !== undefined);

/** Stands for the namespaces that no rule names. */
export const OTHER: Viewer = { namespace: "-", labels: {} };

/** One client of each kind that the rule distinguishes. */
export const clientsOf = ({ namespace, spec }: DestinationRule): Viewer[] => [
  { namespace, labels: spec.workloadSelector?.matchLabels ?? {} },
  ...(spec.exportTo ?? [])
    .filter((name) => /^\w/.test(name))
    .map((name) => ({ ...OTHER, namespace: name })),
  OTHER,
];

const servicePortsIn = ({ Workload, ServiceEntry }: Sources): ServicePort[] => [
  ...Workload.flatMap(({ title, namespace, spec: { services = [] } }) =>
    services.flatMap(({ name, ports }) => {
      const host = meshHost(name, namespace);
      return ports.map(({ port }) => ({ title, name, namespace, host, port, isExternal: false }));
    }),
  ),
  ...ServiceEntry.flatMap(({ spec: { hosts, ports, location }, title, name, namespace }) => {
    const own = { title, name, namespace, isExternal: location !== "MESH_INTERNAL" };
    return hosts.flatMap((host) => ports.map(({ number: port }) => ({ ...own, host, port })));
  }),
];

function routesIn(sources: Sources, hosts: HostResolver): Route[] {
  const { VirtualService, HTTPRoute, GRPCRoute, TCPRoute, TLSRoute, ServiceEntry } = sources;
  const ofIstio = VirtualService.flatMap(({ namespace, spec }) => {
    const { http = [], tcp = [], tls = [], exportTo } = spec;
    const bound = spec.gateways?.length ? spec.gateways : ["mesh"];
    return [...http, ...tcp, ...tls].flatMap(({ match = [], route = [] }) => {
      const to = route.map(({ destination: { host, port, subset } }) => ({
        host: hosts.resolve(host, namespace),
        port: port?.number,
        subset,
      }));
      const matches: { port?: number | undefined; gateways?: string[] | undefined }[] = match;
      return (matches.length > 0 ? matches : [{}]).flatMap(({ port, gateways = bound }) =>
        gateways.flatMap((gateway) =>
          spec.hosts.map((host) => ({
            ...{ namespace, exportTo, port, to },
            via: qualifiedGateway(gateway, namespace),
            host: hosts.resolve(host, namespace),
          })),
        ),
      );
    });
  });
  const attached = [...HTTPRoute, ...GRPCRoute, ...TCPRoute, ...TLSRoute].flatMap((route) => {
    const {
      parentRefs = [],
      rules = [],
      hostnames = ["*"],
    } = route.spec as SpecOfKind["HTTPRoute"];
    const hostOf = (ref: { name: string; namespace?: string | undefined }) =>
      hosts.resolve(ref.name, ref.namespace ?? route.namespace);
    const to = rules.flatMap(({ backendRefs = [] }) =>
      backendRefs.map((ref) => ({ host: hostOf(ref), port: ref.port })),
    );
    return parentRefs.flatMap(({ kind, name, port, namespace = route.namespace }) => {
      const isEntry = (one: { title: string }) => one.title === `${kind} ${namespace}/${name}`;
      const called =
        kind === "Service" ? [hostOf({ name, namespace })] : ServiceEntry.find(isEntry)?.spec.hosts;
      const via = called ? "mesh" : `${namespace}/${name}`;
      return (called ?? hostnames).map((host) => ({ namespace, via, host, port, to }));
    });
  });
  return [...ofIstio, ...attached];
}
