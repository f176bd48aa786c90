// Finds the HealthCheck of a ServiceEntry, and the port that it probes at each endpoint.

import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { type EndpointCheck, probedPortOf } from "#agent/policy/health-checks.ts";
import type { Entry } from "./entry-precedence.ts";

type Check = Sources["HealthCheck"][number];

/** The oldest one wins. */
export const checkOf = ({ namespace, name }: Entry, sources: Sources): Check | undefined =>
  sources.HealthCheck.find((one) => one.namespace === namespace && one.spec.serviceEntry === name);

export function withCheck<Endpoint extends CatalogEndpoint>(
  endpoint: Endpoint,
  check: Check | undefined,
): Endpoint & { readonly healthCheck?: EndpointCheck } {
  if (check === undefined || endpoint.hasAgent) return endpoint;
  const { probe, failTrafficOnPanic = false, closeConnectionsWhenUnready = false } = check.spec;
  const written = probedPortOf(probe);
  const port = endpoint.ports.find((one) => one.port === written && !one.isUdp)?.targetPort;
  const name = `${check.namespace}/${check.name}`;
  return {
    ...endpoint,
    healthCheck: {
      name,
      port: port ?? written,
      failsOnPanic: failTrafficOnPanic,
      closesConnections: closeConnectionsWhenUnready,
    },
  };
}
