// Denies the traffic that an OIDCAuthentication covers, but that cannot log in because it is not HTTP.
// It runs on the final ports, because Sidecars and Gateways also set protocols.

import { isInRanges } from "#agent/base/net/port-ranges.ts";
import type { AuthorizationRules, OperationMatch } from "#agent/policy/authorization-rules.ts";
import { matchesPattern } from "#agent/policy/authz/patterns.ts";
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { GatewayDatagrams, GatewayPort } from "#agent/policy/gateway-ports.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { comparedHost } from "#agent/policy/match/hosts.ts";
import type { OidcPolicy } from "#agent/policy/oidc/policy.ts";

interface OpaquePort {
  readonly port: number;
  /** The server names of a gateway's listener, whose SNI stands in for the host. Absent at an app. */
  readonly serverNames?: readonly string[];
}

/** `listeners` are the ports of all gateways of the host. */
export const withOpaqueDenied = (
  workloads: readonly LocalWorkload[],
  listeners: readonly (GatewayPort | GatewayDatagrams)[],
  problems: ProblemList,
): LocalWorkload[] =>
  workloads.map((workload, index) => {
    const { oidc, authorization, selector, ports } = workload;
    if (oidc === undefined) return workload;
    const opaque: OpaquePort[] =
      selector.is === "agent"
        ? listeners.filter((listener) => listener.workload === index).flatMap(opaqueServers)
        : ports.flatMap(({ protocol, appPort }) => (protocol === "http" ? [] : { port: appPort }));
    const denials = oidc.flatMap((policy) => {
      const covered = new Set(opaque.filter((at) => covers(policy, at)).map(({ port }) => port));
      for (const port of covered)
        problems.warn(
          `OIDCAuthentication ${policy.name}`,
          "spec",
          `denies all but HTTP at port ${port} of ${workload.namespace}/${workload.name}: declare \`protocol: HTTP\` there, or exclude the port with \`notPorts\``,
        );
      const isDynamic = coversDynamicPorts(policy, workload);
      if (isDynamic)
        problems.warn(
          `OIDCAuthentication ${policy.name}`,
          "spec",
          `denies all traffic to the dynamic ports of ${workload.namespace}/${workload.name}: name its HTTP ports in \`ports\``,
        );
      return covered.size === 0 && !isDynamic ? [] : denialOf(policy, selector.is === "agent");
    });
    const deny = [...authorization.deny, ...denials];
    return { ...workload, authorization: { ...authorization, deny } };
  });

const coversDynamicPorts = ({ to }: OidcPolicy, { dynamicPorts, ports }: LocalWorkload): boolean =>
  dynamicPorts !== undefined &&
  to.some(
    (operation) =>
      operation.ports?.some(
        (port) => isInRanges(dynamicPorts, port) && !ports.some(({ appPort }) => appPort === port),
      ) !== false,
  );

function opaqueServers(listener: GatewayPort | GatewayDatagrams): OpaquePort[] {
  const port = listener.at.appPort;
  if (!("serves" in listener)) return [{ port, serverNames: [] }];
  return [listener.serves, listener.members].flatMap((served) => {
    if (served?.is !== "tls") return served?.is === "tcp" ? { port, serverNames: [] } : [];
    return served.servers.flatMap(({ serves, serverNames }) =>
      serves.is === "tcp" ? { port, serverNames } : [],
    );
  });
}

function covers(policy: OidcPolicy, { port, serverNames }: OpaquePort): boolean {
  const isServed = (host: string): boolean =>
    serverNames?.some((name) => host.includes("*") || matchesPattern(name, host)) !== false;
  return (
    (policy.ports?.includes(port) !== false ||
      policy.clients?.some((listener) => listener.port === port) === true) &&
    policy.to.some(
      (operation) =>
        operation.ports?.includes(port) !== false &&
        !operation.notPorts?.includes(port) &&
        namedHosts(operation)?.some(isServed) !== false,
    )
  );
}

/** Undefined: all hosts, including clients without SNI. */
const namedHosts = ({ hosts }: OperationMatch) =>
  hosts?.includes("*") ? undefined : hosts?.map(comparedHost);

/** The rules match no request, but every opaque connection, for which methods are not compared. */
const denialOf = (
  { name, to, ports, clients }: OidcPolicy,
  isGateway: boolean,
): AuthorizationRules => ({
  policy: name.replace("/", "/oidcauthentication."),
  ports,
  clients,
  rules: to.map((operation) => {
    const [values, notValues] = [namedHosts(operation), operation.notHosts?.map(comparedHost)];
    const hasNames = isGateway && (values ?? notValues) !== undefined;
    return {
      from: [],
      to: [{ ports: operation.ports, notPorts: operation.notPorts, notMethods: ["*"] }],
      when: hasNames ? [{ key: { is: "connection.sni" }, values, notValues }] : [],
    };
  }),
});
