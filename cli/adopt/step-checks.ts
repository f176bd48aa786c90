// Derives the checks of one step of `meshctl adopt --apply`: which clients probe which port, and in
// which protocol. Everything is read from the resources, so edits to a proposal take effect.

import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { readAuthorizationPolicy, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isHttpPort, isTlsPort, isUdpPort } from "#agent/api/schema/port-protocol.ts";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import {
  PROBES_MAX,
  type ProbeKind,
  ROUTES_MAX,
  type StepChecks,
  type StepProbe,
} from "#agent/api/session/adoption.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";

/** Each probing host costs the mesh two more configuration versions. */
const OTHER_HOSTS_MAX = 3;
const PROBES_OF_PORT_MAX = 4;
const POSTGRES_PORTS = [5432, 5433, 6432];
const REDIS_PORTS = [6379, 6380];

export type Service = NonNullable<WorkloadSpec["services"]>[number];
type Rule = NonNullable<AuthorizationPolicySpec["rules"]>[number];

export interface Neighbours {
  /** Workloads of the file and of the mesh. */
  readonly workloads: readonly ResourceDocument[];
  /** Addresses of the connected hosts, by name. */
  readonly addresses: ReadonlyMap<string, string | undefined>;
}

export const hostsOf = (workload: ResourceDocument): readonly string[] =>
  readWorkload(workload).hosts;

export const accountOf = (workload: ResourceDocument): string =>
  `${workload.metadata.namespace}/${readWorkload(workload).serviceAccount}`;

/** `NAMESPACE/ACCOUNT` of the clients that a policy's rule names. */
export const accountsIn = (rule: Rule, namespace: string): readonly string[] =>
  (rule.from ?? [])
    .flatMap(({ source }) => source?.serviceAccounts ?? [])
    .map((name) => (name.includes("/") ? name : `${namespace}/${name}`));

const addressesIn = (rule: Rule): readonly string[] =>
  (rule.from ?? [])
    .flatMap(({ source }) => source?.ipBlocks ?? [])
    .map((block) => block.split("/")[0] ?? "");

/** The rules of all ALLOW policies. */
export const allowRules = (policies: readonly ResourceDocument[]): readonly Rule[] =>
  policies
    .filter(({ kind }) => kind === "AuthorizationPolicy")
    .map(readAuthorizationPolicy)
    .flatMap(({ action = "ALLOW", rules = [] }) => (action === "ALLOW" ? rules : []));

/** `policies` are those that select the workload. */
export function checksOf(
  { host, namespace, services }: { host: string; namespace: string; services: readonly Service[] },
  policies: readonly ResourceDocument[],
  { workloads, addresses }: Neighbours,
): Pick<StepChecks, "services" | "ports" | "hasUdp" | "probes" | "routes"> {
  const declared = services.flatMap(({ name, ports }) =>
    ports.map((one) => ({ ...one, service: name, port: one.targetPort ?? one.port })),
  );
  const tcp = new Map(declared.filter((one) => !isUdpPort(one)).map((one) => [one.port, one]));
  const all = allowRules(policies);
  const rulesOf = (port: number) => all.filter((rule) => admitsAllOf(rule, port));
  const callersOf = (rule: Rule): readonly Omit<StepProbe, "port">[] => [
    ...workloads
      .filter((one) => accountsIn(rule, namespace).includes(accountOf(one)))
      .flatMap((one) => hostsOf(one).map((name) => ({ host: name, account: accountOf(one) }))),
    ...[...addresses].flatMap(([name, at]) =>
      addressesIn(rule).includes(at ?? "") ? { host: name } : [],
    ),
    ...(rule.from === undefined ? [{ host }] : []),
  ];
  const others = new Set<string>();
  const isWithinLimit = ({ host: name }: { readonly host: string }): boolean =>
    name === host || others.has(name) || (others.size < OTHER_HOSTS_MAX && !!others.add(name));
  const probes = [...tcp.keys()].flatMap((port) => {
    const callers = policies.length === 0 ? [{ host }] : rulesOf(port).flatMap(callersOf);
    return [...new Map(callers.map((one) => [JSON.stringify(one), { ...one, port }])).values()]
      .filter((one) => addresses.has(one.host) && isWithinLimit(one))
      .slice(0, PROBES_OF_PORT_MAX);
  });
  const routes = declared
    .flatMap(({ port }) => rulesOf(port))
    .flatMap((rule) => [
      ...addressesIn(rule),
      ...callersOf(rule).flatMap((one) => addresses.get(one.host) ?? []),
    ]);
  return {
    services: services.map(({ name }) => name),
    ports: [...tcp.values()].map((one) => ({
      port: one.port,
      service: one.service,
      kind: kindOf(one),
    })),
    hasUdp: declared.some(isUdpPort),
    probes: probes.slice(0, PROBES_MAX),
    routes: [...new Set(routes)].filter((one) => !isLoopback(one)).slice(0, ROUTES_MAX),
  };
}

/** A rule that also names paths, methods or conditions might deny a probe on purpose. */
function admitsAllOf({ to, when }: Rule, port: number): boolean {
  const hasPort = ({ operation = {} }: NonNullable<Rule["to"]>[number]): boolean =>
    Object.keys(operation).join() === "ports" && (operation.ports ?? []).map(Number).includes(port);
  return when === undefined && (to === undefined || to.some(hasPort));
}

function kindOf({ port, protocol = "", name = "" }: Service["ports"][number]): ProbeKind {
  if (/^http(?:-|$)/i.test(protocol || name)) return "http";
  if (isHttpPort({ name, protocol })) return "http2";
  if (isTlsPort({ name, protocol })) return "tls";
  if (POSTGRES_PORTS.includes(port)) return "postgres";
  return REDIS_PORTS.includes(port) || /^redis/i.test(protocol || name) ? "redis" : "greeting";
}
