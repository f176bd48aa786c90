// Finds the BackendTLSPolicy that applies when a Gateway API Gateway calls a service port.
import type { BackendTlsPolicySpec } from "#agent/api/gateway-api/backend-tls-policy.ts";
import type { ListenersSpec } from "#agent/api/gateway-api/gateway-api.ts";
import type { ClientTls } from "#agent/policy/clusters.ts";
import type { ReferenceGrants } from "#agent/policy/compile/inputs/reference-grants.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { isCertificateAllowed } from "#agent/policy/compile/routes/listener-tls.ts";
import type { HostResolver } from "#agent/policy/match/hosts.ts";
import type { PortSource, ServiceSource } from "./services.ts";

export interface BackendTls {
  /** The policy's title. */
  readonly title: string;
  /** Undefined: no server is trusted. */
  readonly tls: ClientTls | undefined;
}

/** A Gateway as the client of its backends. */
export interface GatewayClient {
  /** The client certificate's credential. Undefined: none. */
  readonly certificate?: string;
  /**
   * The Gateway may not use the certificate that it names, so no TLS backend is called. A warning
   * reports this.
   */
  readonly isRefused?: true;
}

interface BackendTlsDeps {
  readonly services: readonly ServiceSource[];
  readonly hosts: HostResolver;
  readonly problems: ProblemList;
}

export class BackendTlsPolicies {
  /** Keyed by service, or by service and port name. */
  readonly #byTarget = new Map<string, BackendTls>();
  readonly #deps: BackendTlsDeps;

  constructor(
    { BackendTLSPolicy, ServiceEntry }: Pick<Sources, "BackendTLSPolicy" | "ServiceEntry">,
    deps: BackendTlsDeps,
  ) {
    this.#deps = deps;
    for (const policy of BackendTLSPolicy) {
      const backendTls = { title: policy.title, tls: clientTlsOf(policy.spec.validation) };
      policy.spec.targetRefs.forEach((ref, i) => {
        const hosts =
          ref.kind === "Service"
            ? [ref.name].filter((name) => !name.includes(".")) // A dotted name could refer to another namespace.
            : ServiceEntry.filter(
                ({ name, namespace }) => name === ref.name && namespace === policy.namespace,
              ).flatMap(({ spec }) => spec.hosts);
        this.#register(policy, backendTls, hosts, ref.sectionName, `spec.targetRefs[${i}]`);
      });
    }
  }

  /** A policy for the port takes precedence over one for the whole service. */
  find(service: number, { name }: Pick<PortSource, "name">): BackendTls | undefined {
    const { within = service } = this.#deps.services[service] ?? {};
    return this.#byTarget.get(`${within} ${name}`) ?? this.#byTarget.get(`${within}`);
  }

  #register(
    { title, namespace }: Rule<BackendTlsPolicySpec>,
    backendTls: BackendTls,
    names: readonly string[],
    port: string | undefined,
    path: string,
  ): void {
    const { hosts, services, problems } = this.#deps;
    const found = names.flatMap((host) => hosts.find(host, namespace) ?? []);
    const own = found.filter((service) => services[service]?.namespace === namespace);
    if (own.length === 0)
      problems.warn(title, `${path}.name`, "names a service that does not exist");
    for (const service of own) {
      const ports = services[service]?.ports ?? [];
      if (port !== undefined && !ports.some(({ name }) => name === port)) {
        const all = ports.map(({ name }) => name).join(", ");
        problems.warn(title, `${path}.sectionName`, `is ${port}, and the ports are ${all}`);
      }
      const target = port === undefined ? `${service}` : `${service} ${port}`;
      const older = this.#byTarget.get(target);
      if (older === undefined) this.#byTarget.set(target, backendTls);
      else problems.warn(title, path, `is not used: ${older.title} is older`);
    }
  }
}

/**
 * Returns undefined if the policy names no CA, as in the fail-closed form of a partly supported
 * policy (closed-form.ts).
 */
function clientTlsOf(given: Partial<BackendTlsPolicySpec["validation"]>): ClientTls | undefined {
  const { hostname, caCertificateRefs = [], wellKnownCACertificates, subjectAltNames = [] } = given;
  const caNames = caCertificateRefs.map(({ name }) => name);
  if (hostname === undefined || (caNames.length === 0 && wellKnownCACertificates === undefined))
    return undefined;
  const names = subjectAltNames.flatMap((one) => one.hostname ?? one.uri ?? []);
  return {
    serverName: hostname.toLowerCase(),
    names: names.length === 0 ? [hostname] : names,
    ...(caNames.length === 0 ? {} : { caCredential: caNames }),
  };
}

export function gatewayClient(
  { spec, namespace, title }: Rule<ListenersSpec>,
  grants: ReferenceGrants,
  problems: ProblemList,
): GatewayClient {
  const own = spec.tls?.backend?.clientCertificateRef;
  const ref = own ?? spec.backendTLS?.clientCertificateRef;
  if (ref === undefined) return {};
  const path = `spec.${own === undefined ? "backendTLS" : "tls.backend"}.clientCertificateRef`;
  const from = { kind: "Gateway", namespace, title } as const;
  return isCertificateAllowed(from, ref, `${path}.namespace`, grants, problems)
    ? { certificate: ref.name }
    : { isRefused: true };
}
