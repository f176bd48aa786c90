// Finds what a DestinationRule makes clients send to a port, so that a probe connects as they do.

import type { ProbeRoute } from "#agent/policy/health-checks.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { DestinationRules } from "./destination-rules.ts";
import type { ServiceSource } from "./services.ts";
import { policyOf } from "./traffic-policy.ts";

interface ProbedPort {
  readonly host: string;
  readonly namespace: string;
  readonly port: number;
  /** See PortSource.certificateNames. */
  readonly names?: readonly string[] | undefined;
}

/** The rule is that of clients in the service's namespace, with the endpoint's subset. */
export function probeRouteOf(at: ProbedPort, labels: Labels, rules: DestinationRules): ProbeRoute {
  const rule = rules.find(at.namespace, at);
  const subset = rule?.subsets.find(
    (one) => one.trafficPolicy !== undefined && labelsMatch(one.labels ?? {}, labels),
  );
  const { options, clientTls } = policyOf(rule, subset, at.port);
  // Clients of a wildcard each expect another name.
  const serverName = clientTls?.serverName ?? (at.host.startsWith("*") ? undefined : at.host);
  const names = at.names?.length ? { names: at.names } : {};
  return {
    ...(options.preamble?.is === "proxy_header" && { proxyHeader: options.preamble.version }),
    ...(clientTls &&
      serverName &&
      options.preamble?.is !== "tunnel" && { tls: { ...names, ...clientTls, serverName } }),
  };
}

/** See Snapshot.proxyHeaders. An agent that parses a port's HTTP passes no header to the app. */
export function proxyHeadersOf(
  workloads: readonly LocalWorkload[],
  services: readonly ServiceSource[],
  rules: DestinationRules,
): Pick<Snapshot, "proxyHeaders"> {
  const entries = workloads.flatMap(({ probes, ports, labels }) =>
    ports
      .filter(({ protocol }) => probes !== undefined && protocol === "tcp")
      .flatMap(({ appPort, services: backed }) =>
        backed.flatMap(({ service, port }) => {
          const source = services[service];
          const version = source && probeRouteOf({ ...source, port }, labels, rules).proxyHeader;
          return version === undefined ? [] : [[appPort, version] as const];
        }),
      ),
  );
  return entries.length === 0 ? {} : { proxyHeaders: Object.fromEntries(entries) };
}
