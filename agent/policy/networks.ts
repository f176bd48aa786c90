// Which hosts reach each other only by a gateway between networks, and which calls it passes on.
import { parseServerName } from "../api/session/mesh-wire.ts";
import type { NetworkGateway } from "../api/session/session.ts";
import { meshHost, wildcardMatches } from "./match/hosts.ts";

/** Whether hosts of `from` reach those of `to` only by a gateway. As in Istio, a network without any is reached directly. */
export const needsGateway = (
  from: string | undefined,
  to: string | undefined,
  gateways: readonly Pick<NetworkGateway, "network">[],
): boolean =>
  from !== undefined &&
  to !== undefined &&
  from !== to &&
  gateways.some(({ network }) => network === to);

/** Hosts of a Gateway's server, as isExposed() reads them. */
export const exposedBy = (
  { hosts }: { readonly hosts: readonly string[] },
  namespace: string,
): readonly string[] => hosts.map((host) => host.replace(/^\.\//, `${namespace}/`));

/** `hosts` may name the service as Kubernetes does. */
export function isExposed(
  hosts: readonly string[],
  { host, name, namespace }: Readonly<Record<"host" | "name" | "namespace", string>>,
): boolean {
  const names =
    host === meshHost(name, namespace)
      ? [host, `${name}.${namespace}.svc`, `${name}.${namespace}.svc.cluster.local`]
      : [host];
  return hosts.some((text) => {
    const [pattern = "", only = "*"] = text.toLowerCase().split("/").reverse();
    const matchesName = (one: string): boolean => pattern === one || wildcardMatches(pattern, one);
    return (only === "*" || only === namespace) && names.some(matchesName);
  });
}

/** A peer of another network, whose connection a gateway has passed on. */
export const isViaGateway = ({ serverName }: { readonly serverName: string }): boolean =>
  parseServerName(serverName)?.host !== undefined;
