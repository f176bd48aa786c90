// Compiles the servers of a gateway port: virtual hosts, TCP routes and TLS termination.

import { enabledSuites } from "#agent/api/networking/cipher-suites.ts";
import type { GatewayServerSpec, GatewaySpec } from "#agent/api/networking/gateway.ts";
import type { GatewayTlsSpec } from "#agent/api/networking/gateway-tls.ts";
import { isGrpcWebProtocol, isHttps } from "#agent/api/schema/port-protocol.ts";
import { addTo } from "#agent/base/add-to.ts";
import type { Credential, TlsSettings, TlsVersion } from "#agent/base/net/tls-settings.ts";
import type { WholeVirtualService } from "#agent/policy/compile/inputs/delegates.ts";
import type { ReferenceGrants } from "#agent/policy/compile/inputs/reference-grants.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { ConnectionRoutes } from "#agent/policy/compile/routes/connection-routes.ts";
import type { HttpRoutes } from "#agent/policy/compile/routes/http-route-hosts.ts";
import { gatewayName, type Listener } from "#agent/policy/compile/routes/listeners.ts";
import type { Rollouts } from "#agent/policy/compile/routes/rollouts.ts";
import type { Routes } from "#agent/policy/compile/routes/routes.ts";
import { qualifiedGateway } from "#agent/policy/compile/routes/routes.ts";
import { HostDrafts } from "#agent/policy/compile/routes/virtual-hosts.ts";
import type { AutoPassthrough } from "#agent/policy/compile/services/auto-passthrough.ts";
import type { Clients } from "#agent/policy/compile/services/clients.ts";
import {
  type GatewayHttp,
  type GatewayTcp,
  type GatewayTls,
  type GatewayTlsServer,
  routeOwners,
} from "#agent/policy/gateway-ports.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { isExportedTo } from "#agent/policy/match/exported.ts";
import { type HostResolver, kubernetesHost, wildcardMatches } from "#agent/policy/match/hosts.ts";
import { exposedBy } from "#agent/policy/networks.ts";

export type Gateway = Rule<GatewaySpec>;
type VirtualService = Rule<WholeVirtualService>;

export interface GatewaysDeps {
  readonly host: { readonly name: string; readonly addresses: readonly string[] };
  readonly sources: Pick<Sources, "Gateway" | "KubernetesGateway" | "VirtualService" | "Workload">;
  readonly workloads: readonly LocalWorkload[];
  readonly routes: Routes;
  readonly hosts: HostResolver;
  readonly problems: ProblemList;
  readonly httpRoutes: HttpRoutes;
  readonly rollouts: Rollouts;
  readonly connectionRoutes: ConnectionRoutes;
  readonly grants: ReferenceGrants;
  readonly clients: Pick<Clients, "keyOf">;
  readonly neighbours: AutoPassthrough;
}

/** A server of a Gateway. `at` is its index in the resource. */
export interface Server {
  readonly gateway: Pick<Gateway, "name" | "namespace" | "title">;
  readonly spec: GatewayServerSpec;
  readonly at: number;
  /** Set for a Gateway API listener, whose attached routes apply. Absent: VirtualServices apply. */
  readonly listener?: Listener;
}

/** A virtual host only refers to its routes, which is cheaper than compiling them. */
const ROUTE_COPIES_PER_WORK = 10;

export function httpOf(
  servers: readonly Server[],
  workload: LocalWorkload,
  deps: GatewaysDeps,
): GatewayHttp {
  const hosts = new HostDrafts();
  addHttpRoutes(hosts, servers, workload, deps);
  for (const server of servers) {
    if (server.spec.tls?.httpsRedirect === true)
      for (const { host } of server.spec.hosts.map(readServerHost)) hosts.redirect(host);
    addVirtualServices(hosts, server, workload, deps);
  }
  return { is: "http", ...webOf(servers), hosts: hosts.finish() };
}

function addVirtualServices(
  hosts: HostDrafts,
  server: Server,
  workload: LocalWorkload,
  deps: GatewaysDeps,
): void {
  for (const rule of rulesAt(server, workload, deps)) {
    const context = routeContextOf(server, workload, deps);
    const { clientNamespace } = context;
    const routes = deps.rollouts.splitRoutes(deps.routes.httpAt(rule, context), {
      clientNamespace,
    });
    // As in Istio, a wildcard serves the hosts of a VirtualService that has no route here.
    if (routes.length === 0) continue;
    for (const name of namesOf(rule, server, deps.hosts)) {
      deps.problems.work?.spend(routes.length / ROUTE_COPIES_PER_WORK);
      // A match can name a Gateway, so each Gateway has its own routes.
      hosts.add(name, `${rule.title} ${context.gateway.name}`, routes);
      if (server.spec.tls?.httpsRedirect === true) hosts.redirect(name);
    }
  }
}

const webOf = (servers: readonly Server[]): Pick<GatewayHttp, "takesGrpcWeb"> =>
  servers.some(({ spec }) => isGrpcWebProtocol(spec.port.protocol)) ? { takesGrpcWeb: true } : {};

function addHttpRoutes(
  hosts: HostDrafts,
  servers: readonly Server[],
  workload: LocalWorkload,
  { httpRoutes, clients }: GatewaysDeps,
): void {
  const listeners = servers.flatMap(({ listener = [] }) => listener);
  const port = servers[0]?.spec.port.number ?? 0;
  httpRoutes.addTo(hosts, listeners, { port, clientNamespace: clients.keyOf(workload) });
}

export function tcpOf(
  servers: readonly Server[],
  workload: LocalWorkload,
  deps: GatewaysDeps,
): GatewayTcp {
  const routes = servers.flatMap((server) =>
    rulesAt(server, workload, deps).flatMap((rule) =>
      deps.routes.tcpAt(rule, routeContextOf(server, workload, deps)),
    ),
  );
  return withAttached(routes, servers, workload, deps);
}

/** Appends the routes that are attached to the servers' listeners. */
function withAttached(
  routes: GatewayTcp["routes"],
  servers: readonly Server[],
  workload: LocalWorkload,
  { connectionRoutes, clients }: GatewaysDeps,
): GatewayTcp {
  const listeners = servers.flatMap(({ listener = [] }) => listener);
  const attached = listeners.map((listener) =>
    connectionRoutes.at(listener, clients.keyOf(workload)),
  );
  // TCP routes of the Gateway API have no match, so the first takes all remaining connections.
  const serving = listeners.filter((_, i) => attached[i]?.length !== 0).slice(0, 1);
  return {
    is: "tcp",
    ...routeOwners(serving.map(gatewayName)),
    routes: [...routes, ...attached.flat()],
  };
}

export const isForExternalClients = ({ spec }: Server): boolean =>
  spec.tls?.mode !== "ISTIO_MUTUAL";

/**
 * Compiles the ISTIO_MUTUAL servers. Their clients use mesh mTLS, and the traffic inside is not
 * TLS.
 */
export function meshServersOf(
  servers: readonly Server[],
  workload: LocalWorkload,
  deps: GatewaysDeps,
): { readonly members?: GatewayHttp | GatewayTcp } {
  const own = servers.filter((server) => !isForExternalClients(server));
  const [first] = own;
  if (first === undefined) return {};
  const isForHttp = isHttps(first.spec.port.protocol);
  return { members: (isForHttp ? httpOf : tcpOf)(own, workload, deps) };
}

/** Compiles each server separately, because each can have its own requirements for clients. */
export const tlsOf = (
  servers: readonly Server[],
  workload: LocalWorkload,
  deps: GatewaysDeps,
): GatewayTls => ({
  is: "tls",
  servers: servers.filter(isForExternalClients).map((server): GatewayTlsServer => {
    const { hosts, port, tls = {} } = server.spec;
    if (tls.mode === "AUTO_PASSTHROUGH") return autoPassthroughOf(server, workload, deps);
    const serverNames = hosts.map((host) => readServerHost(host).host);
    const terms = tlsSettingsOf(tls, isHttps(port.protocol));
    if (terms === undefined) return { serverNames, serves: passthroughOf(server, workload, deps) };
    const serves = isHttps(port.protocol)
      ? httpOf([server], workload, deps)
      : tcpOf([server], workload, deps);
    return {
      serverNames,
      terms,
      serves,
      ...(server.listener === undefined ? {} : { isApart: true }),
    };
  }),
});

function autoPassthroughOf(
  { gateway, spec, at }: Server,
  { namespace, name, selector }: LocalWorkload,
  deps: GatewaysDeps,
): GatewayTlsServer {
  const path = `spec.servers[${at}].tls.mode`;
  if (selector.is === "agent" && selector.hasProxyHeader === true)
    deps.problems.warn(
      gateway.title,
      path,
      `refuses agents that dial ${deps.host.name} directly, because Workload ${namespace}/${name} has proxyProtocol: only a load balancer sends that header`,
    );
  return deps.neighbours.serverFor(exposedBy(spec, gateway.namespace));
}

/** TLS passthrough, routed by the `tls` rules for the client's SNI. */
const passthroughOf = (server: Server, workload: LocalWorkload, deps: GatewaysDeps): GatewayTcp =>
  withAttached(
    rulesAt(server, workload, deps).flatMap((rule) =>
      deps.routes.tlsAt(rule, routeContextOf(server, workload, deps)),
    ),
    [server],
    workload,
    deps,
  );

const VERSIONS: { readonly [name: string]: TlsVersion } = {
  TLSV1_0: "TLSv1",
  TLSV1_1: "TLSv1.1",
  TLSV1_2: "TLSv1.2",
  TLSV1_3: "TLSv1.3",
};

/** Returns the TLS termination settings, or undefined for passthrough. */
export function tlsSettingsOf(spec: GatewayTlsSpec, isForHttp: boolean): TlsSettings | undefined {
  const { mode = "PASSTHROUGH", minProtocolVersion = "", maxProtocolVersion = "" } = spec;
  if (mode === "PASSTHROUGH") return undefined;
  const ciphers = enabledSuites(spec.cipherSuites ?? []);
  return {
    credentials: credentialsOf(spec),
    ...(mode === "SIMPLE" ? {} : { clients: clientAuthOf(spec, mode === "MUTUAL") }),
    minVersion: VERSIONS[minProtocolVersion] ?? "TLSv1.2",
    maxVersion: VERSIONS[maxProtocolVersion] ?? "TLSv1.3",
    ...(ciphers.length === 0 ? {} : { ciphers }),
    alpn: spec.alpnProtocols ?? (isForHttp ? ["h2", "http/1.1", "http/1.0"] : []),
  };
}

function credentialsOf(spec: GatewayTlsSpec): Credential[] {
  const { credentialName, credentialNames, serverCertificate, privateKey, tlsCertificates } = spec;
  const names = credentialNames ?? (credentialName === undefined ? [] : [credentialName]);
  if (names.length > 0) return names.map((name) => ({ name }));
  const files =
    tlsCertificates ?? (serverCertificate && privateKey ? [{ serverCertificate, privateKey }] : []);
  return files.map((one) => ({
    certificateFile: one.serverCertificate,
    keyFile: one.privateKey,
  }));
}

function clientAuthOf(spec: GatewayTlsSpec, isRequired: boolean): TlsSettings["clients"] {
  const { caCertificates: file, caCertCredentialName, credentialName = "" } = spec;
  const [name = caCertCredentialName ?? credentialName, ...others] =
    spec.caCertCredentialNames ?? [];
  const { caCrl, subjectAltNames, verifyCertificateHash, verifyCertificateSpki } = spec;
  return {
    isRequired,
    trustedCas:
      file === undefined ? { name, ...(others.length === 0 ? {} : { others }) } : { file },
    ...(caCrl === undefined ? {} : { crlFile: caCrl }),
    ...(subjectAltNames === undefined ? {} : { names: subjectAltNames }),
    ...(verifyCertificateHash === undefined
      ? {}
      : { hashes: verifyCertificateHash.map((hash) => hash.replaceAll(":", "").toLowerCase()) }),
    ...(verifyCertificateSpki === undefined ? {} : { keys: verifyCertificateSpki }),
    ...(spec.insecureSkipVerify === true ? { skipsVerification: true } : {}),
  };
}

const qualifiedName = ({ namespace, name }: Server["gateway"]): string => `${namespace}/${name}`;

const routeContextOf = (
  { gateway, spec }: Server,
  workload: LocalWorkload,
  { clients }: Pick<GatewaysDeps, "clients">,
) => ({
  port: { port: spec.port.number },
  clientNamespace: clients.keyOf(workload),
  gateway: { name: qualifiedName(gateway), client: workload },
});

/** The VirtualServices that are bound to the server's Gateway and may serve one of its hosts. */
const rulesAt = (server: Server, client: LocalWorkload, { sources, hosts }: GatewaysDeps) =>
  (rulesByGateway(sources.VirtualService).get(qualifiedName(server.gateway)) ?? []).filter(
    (rule) =>
      server.listener === undefined &&
      isExportedTo(client.namespace, rule.namespace, rule.spec.exportTo) &&
      namesOf(rule, server, hosts).length > 0,
  );

/** `NAMESPACE/NAME` of the resources that give the server HTTP routes. */
export const routeSourcesAt = (
  server: Server,
  client: LocalWorkload,
  deps: GatewaysDeps,
): Set<string> =>
  new Set(
    (server.listener ? deps.httpRoutes.at(server.listener) : rulesAt(server, client, deps)).map(
      ({ namespace, name }) => `${namespace}/${name}`,
    ),
  );

const indexes = new WeakMap<readonly VirtualService[], Map<string, VirtualService[]>>();

/** Without this index, the time of a compile grows with the square of a gateway's sites. */
function rulesByGateway(rules: readonly VirtualService[]): Map<string, VirtualService[]> {
  let index = indexes.get(rules);
  if (index !== undefined) return index;
  index = new Map();
  for (const rule of rules) {
    const gateways = rule.spec.gateways?.map((name) => qualifiedGateway(name, rule.namespace));
    for (const gateway of new Set(gateways)) addTo(index, gateway, rule);
  }
  indexes.set(rules, index);
  return index;
}

export function readServerHost(text: string): {
  readonly host: string;
  readonly namespace: string | undefined;
} {
  const [host = "", namespace] = text.toLowerCase().split("/").reverse();
  return { host, namespace: namespace === "*" ? undefined : namespace };
}

/**
 * The hosts that the rule and the server have in common. A wildcard and a name below it yield the
 * name.
 */
export function namesOf(
  { spec, namespace }: VirtualService,
  { gateway, spec: server }: Server,
  hosts: HostResolver,
): string[] {
  const own = spec.hosts.flatMap((written) => {
    const name = written.toLowerCase().replace(/\.$/, "");
    if (name === "*" || name.includes(".")) return name;
    const host = hosts.resolve(name, namespace);
    return [name, host, kubernetesHost(host)];
  });
  // As in Istio, the other hosts of such a server get no virtual hosts of their own.
  const served = server.hosts.includes("*/*") ? ["*"] : server.hosts;
  const names = served.map(readServerHost).flatMap(({ host, namespace: only }) => {
    if (only !== undefined && namespace !== (only === "." ? gateway.namespace : only)) return [];
    return own.flatMap((name) => {
      if (name === host || wildcardMatches(host, name)) return name;
      return wildcardMatches(name, host) ? host : [];
    });
  });
  return [...new Set(names)];
}
