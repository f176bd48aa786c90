// Headless services, whose names resolve to the addresses of their endpoints.
// https://kubernetes.io/docs/concepts/services-networking/service/#headless-services

import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import type { PortView, Service } from "#agent/policy/snapshot.ts";
import type { ServiceSource } from "./services.ts";

/** One instance for each host and IP address among the endpoints. A drained one retains its own name, which its peers need. */
export function instancesOf({ endpoints }: ServiceSource): Service["instances"] {
  const found = endpoints.flatMap((endpoint) => {
    const { hostname: host = endpoint.host, address: written, isUnready, isDrained } = endpoint;
    if (isUnready && !isDrained) return [];
    const address = canonicalAddress(written);
    return address === undefined
      ? []
      : [
          [
            `${host} ${address} ${isDrained}`,
            { host, address, ...(isDrained && { isDrained }) },
          ] as const,
        ];
  });
  return [...new Map(found).values()];
}

/** Clients of a headless service dial an endpoint's address, to which no route applies. */
export function warnAboutHeadlessRoutes(services: readonly Service[], problems: ProblemList): void {
  const hasRoutes = ({ httpRoutes, tcpRoutes, tlsRoutes = [] }: PortView): boolean =>
    [...httpRoutes, ...tcpRoutes, ...tlsRoutes].some(({ name }) => name !== "default");
  for (const { host, instances, ports } of services) {
    if (instances === undefined) continue;
    if (ports.flatMap((port) => [port, ...Object.values(port.inNamespace ?? {})]).some(hasRoutes))
      problems.warn(
        host,
        "",
        "is headless, so clients that dial its names bypass its routes: route a second service without `headless`",
      );
  }
}
