// Compiles the ext_authz providers in the MeshConfig's extensionProviders, and resolves their
// services. An HTTPRoute's ExternalAuth filter compiles to a provider too.

import type { ExternalAuthSpec } from "#agent/api/gateway-api/external-auth.ts";
import type { ExtensionProviderSpec } from "#agent/api/ironmesh/mesh-config.ts";
import { milliseconds } from "#agent/api/schema/duration.ts";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { ServiceSource } from "#agent/policy/compile/services/services.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { HostResolver } from "#agent/policy/match/hosts.ts";

const TIMEOUT_MS = 10_000;
const FORBIDDEN = 403;

export type ExtAuthzProviders = ReadonlyMap<string, ExtAuthzProvider>;

/** Returns the providers whose service is usable. The others are reported in `problems`. */
export function compileExtAuthzProviders(
  sources: Sources,
  mesh: ProviderMesh,
  problems: ProblemList,
): ExtAuthzProviders {
  const [config] = sources.MeshConfig;
  const found = new Map<string, ExtAuthzProvider>();
  config?.spec.extensionProviders?.forEach((provider, i) => {
    const compiled = compileExtAuthzProvider(provider, config.namespace, mesh);
    if (compiled === undefined) return;
    if (typeof compiled !== "string") found.set(provider.name, compiled);
    else
      problems.warn(
        config.title,
        `spec.extensionProviders[${i}]`,
        `${compiled}; requests that CUSTOM policies send to it are denied`,
      );
  });
  for (const { title, spec } of sources.AuthorizationPolicy) {
    const name = spec.provider?.name;
    const named = config?.spec.extensionProviders?.find((one) => one.name === name);
    if (name === undefined || named?.envoyExtAuthzGrpc || named?.envoyExtAuthzHttp) continue;
    const reason = named
      ? "is not an ext_authz provider"
      : "is not in the MeshConfig's `extensionProviders`";
    problems.warn(
      title,
      "spec.provider.name",
      `${JSON.stringify(name)} ${reason}, so traffic that matches the rules is denied`,
    );
  }
  return found;
}

/**
 * Prevents endless ext_authz recursion between providers. A provider's own port is checked only by
 * providers whose names sort before all providers on that port. Each check therefore leads to an
 * earlier name, or ends.
 */
export function withoutLoops(
  authorization: Authorization,
  ports: readonly Pick<InboundPort, "appPort" | "services">[],
  {
    extAuthzProviders,
    hosts,
  }: { readonly extAuthzProviders: ExtAuthzProviders; readonly hosts: HostResolver },
): Authorization {
  const { extAuthz } = authorization;
  if (extAuthz === undefined) return authorization;
  const providerPorts = [...extAuthzProviders.values()].map(({ name, host, port }) => ({
    name,
    port,
    service: hosts.find(host, ""),
  }));
  /** The app ports at which provider `name` may be called. */
  const portsFor = (name: string): number[] =>
    ports.flatMap(({ appPort, services }) => {
      const isEarlier = providerPorts.every(
        (providerPort) =>
          name < providerPort.name ||
          !services.some(
            ({ service, port }) => service === providerPort.service && port === providerPort.port,
          ),
      );
      return isEarlier ? [appPort] : [];
    });
  const restricted = extAuthz.map((rules) => {
    const checkedPorts = portsFor(rules.provider.name);
    if (checkedPorts.length === ports.length) return rules;
    const policies = rules.policies.map((policy) => ({
      ...policy,
      ports: (policy.ports ?? checkedPorts).filter((port) => checkedPorts.includes(port)),
    }));
    return { ...rules, policies };
  });
  return { ...authorization, extAuthz: restricted };
}

export interface ProviderMesh {
  readonly services: readonly ServiceSource[];
  readonly hosts: HostResolver;
}

/**
 * Returns the provider, or a string that explains why it is unusable. Undefined: the provider is of
 * another kind.
 */
function compileExtAuthzProvider(
  provider: ExtensionProviderSpec,
  ownNamespace: string,
  mesh: ProviderMesh,
): ExtAuthzProvider | string | undefined {
  const { name, envoyExtAuthzGrpc: grpc, envoyExtAuthzHttp: http } = provider;
  const spec = grpc ?? http;
  if (spec === undefined) return undefined;
  const found = findProviderPort(spec, ownNamespace, mesh, grpc !== undefined);
  if (typeof found === "string") return found;
  const common = {
    name,
    ...found,
    timeoutMs: milliseconds(spec.timeout, TIMEOUT_MS),
    failsOpen: spec.failOpen ?? false,
    statusOnError: Number(spec.statusOnError ?? FORBIDDEN),
    ...bodyOf(spec),
  };
  return http === undefined
    ? { ...common, form: "grpc" }
    : { ...common, form: "http", ...httpLists(http) };
}

export function compileExternalAuth(
  { protocol, backendRef, http = {}, grpc = {}, forwardBody = {} }: ExternalAuthSpec,
  target: Pick<ExtAuthzProvider, "name" | "namespace" | "cluster" | "host">,
): ExtAuthzProvider {
  const { maxSize: bytesMax } = forwardBody;
  const common = {
    ...target,
    port: backendRef.port,
    timeoutMs: TIMEOUT_MS,
    failsOpen: false,
    statusOnError: FORBIDDEN,
    ...(bytesMax ? { body: { bytesMax, allowsPartial: false, isRaw: false } } : {}),
  };
  if (protocol === "GRPC") {
    const onlyHeaders = grpc.allowedHeaders?.length ? lower(grpc.allowedHeaders) : undefined;
    return { ...common, form: "grpc", onlyHeaders };
  }
  return {
    ...common,
    form: "http",
    pathPrefix: http.path?.replace(/^\/?/, "/").replace(/\/$/, "") ?? "",
    includedHeaders: lower(http.allowedHeaders),
    added: [],
    toUpstreamOnAllow: lower(http.allowedResponseHeaders),
    toClientOnAllow: [],
    toClientOnDeny: [],
  };
}

const bodyOf = ({
  includeRequestBodyInCheck: wanted,
}: NonNullable<ExtensionProviderSpec["envoyExtAuthzGrpc"]>): Pick<ExtAuthzProvider, "body"> =>
  wanted === undefined
    ? {}
    : {
        body: {
          bytesMax: wanted.maxRequestBytes,
          allowsPartial: wanted.allowPartialMessage ?? false,
          isRaw: wanted.packAsBytes ?? false,
        },
      };

type ProviderAddress = Pick<ExtAuthzProvider, "host" | "port">;

/**
 * Returns the service port that a provider names, or a string that explains why agents cannot call
 * it.
 */
export function findProviderPort(
  spec: { readonly service: string; readonly port: number | string },
  ownNamespace: string,
  { services, hosts }: ProviderMesh,
  isGrpc: boolean,
): ProviderAddress | string {
  const [written = "", namespace = ownNamespace] = spec.service.split("/").reverse();
  const service = services[hosts.find(written, namespace) ?? -1];
  if (service === undefined) return `names ${spec.service}, which is not a service of the mesh`;
  const port = service.ports.find((one) => one.port === Number(spec.port));
  if (port === undefined) return `names port ${spec.port}, which ${service.host} does not have`;
  if ((service.vip4 ?? service.vip6) === undefined)
    return `names ${service.host}, which has no virtual address`;
  const isRight = port.protocol === "http" && (!isGrpc || port.wireProtocol === "http2");
  return isRight
    ? { host: service.host, port: port.port }
    : `names port ${spec.port} of ${service.host}, which must have protocol ${isGrpc ? "GRPC" : "HTTP"}`;
}

const httpLists = (http: NonNullable<ExtensionProviderSpec["envoyExtAuthzHttp"]>) => ({
  pathPrefix: http.pathPrefix ?? "",
  includedHeaders: lower(http.includeRequestHeadersInCheck),
  added: Object.entries(http.includeAdditionalHeadersInCheck ?? {}).map(
    ([name, value]) => [name.toLowerCase(), value] as const,
  ),
  toUpstreamOnAllow: lower(http.headersToUpstreamOnAllow),
  toClientOnAllow: lower(http.headersToDownstreamOnAllow),
  toClientOnDeny: lower(http.headersToDownstreamOnDeny),
});

const lower = (names: readonly string[] = []): string[] => names.map((name) => name.toLowerCase());
