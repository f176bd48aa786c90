// Multi-network rules: which hosts reach each other only through a gateway, and which services the
// gateway exposes.
import { parseServerName } from "#agent/api/session/mesh-wire.ts";
import type { NetworkGateway } from "#agent/api/session/session.ts";
import { kubernetesHost, meshHost, wildcardMatches } from "./match/hosts.ts";

/**
 * True if hosts of `from` need a gateway to reach those of `to`. As in Istio, a network without a
 * gateway is reached directly.
 */
export const needsGateway = (
  from: string | undefined,
  to: string | undefined,
  gateways: readonly Pick<NetworkGateway, "network">[],
): boolean =>
  from !== undefined &&
  to !== undefined &&
  from !== to &&
  gateways.some(({ network }) => network === to);

/** The hosts of a Gateway's server, in the form that isExposed() expects. */
export const exposedBy = (
  { hosts }: { readonly hosts: readonly string[] },
  namespace: string,
): readonly string[] => hosts.map((host) => host.replace(/^\.\//, `${namespace}/`));

/** True if `hosts` cover the service. They may use its Kubernetes names. */
export function isExposed(
  hosts: readonly string[],
  { host, name, namespace }: Readonly<Record<"host" | "name" | "namespace", string>>,
): boolean {
  const names =
    host === meshHost(name, namespace)
      ? [host, `${name}.${namespace}.svc`, kubernetesHost(host)]
      : [host];
  return hosts.some((text) => {
    const [pattern = "", only = "*"] = text.toLowerCase().split("/").reverse();
    const matchesName = (one: string): boolean => pattern === one || wildcardMatches(pattern, one);
    return (only === "*" || only === namespace) && names.some(matchesName);
  });
}

/** True for a peer in another network whose connection a gateway forwarded. */
export const isViaGateway = ({ serverName }: { readonly serverName: string }): boolean =>
  parseServerName(serverName)?.host !== undefined;
