// The compiled HealthChecks, and their effect on load balancing (docs/design/gossip.md#health-checks).

import { isUnixSocket } from "#agent/api/schema/policy-values.ts";
import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import type { TlsOrigination } from "#agent/base/net/net.ts";

/** The hosts that probe at a time. */
export const PROBERS = 3;
/** The addresses that one HealthCheck probes. Further ones count as healthy. */
export const CHECKED_ADDRESSES_MAX = 256;

export interface HealthCheck {
  /** `NAMESPACE/NAME` */
  readonly name: string;
  readonly probe: ReadinessProbe;
  /** The hosts that may probe, in the server's order. The first PROBERS that respond do. */
  readonly probers: readonly string[];
  readonly targets: readonly ProbeTarget[];
  /** This host may have clients of the endpoints, by `exportTo` and by its network. */
  readonly isVisible: boolean;
}

/** What a DestinationRule makes clients send to the probed port, before their own data. */
export interface ProbeRoute {
  readonly proxyHeader?: 1 | 2 | undefined;
  readonly tls?: TlsOrigination | undefined;
}

export interface ProbeTarget extends ProbeRoute {
  /** A canonical IP address, or a host name. */
  readonly address: string;
  readonly isName: boolean;
  readonly port: number;
}

/** The HealthCheck of an endpoint. */
export interface EndpointCheck {
  /** As in HealthCheck. */
  readonly name: string;
  /** The endpoint's port that is probed. */
  readonly port: number;
  readonly failsOnPanic: boolean;
  readonly closesConnections: boolean;
}

/**
 * By the HealthCheck's name, the results of probeIdOf() that fail it. Those that pass are under
 * passingKeyOf(), once the check has had its first results.
 */
export type FailingByCheck = Readonly<Record<string, readonly string[]>>;

export const passingKeyOf = (name: string): string => `passing:${name}`;

export const probedPortOf = ({ httpGet, tcpSocket, grpc }: ReadinessProbe): number =>
  (httpGet ?? tcpSocket ?? grpc)?.port ?? 0;

export const probeIdOf = (address: string, port: number): string =>
  address.includes(":") ? `[${address}]:${port}` : `${address}:${port}`;

interface Checked {
  /** An IP address. */
  readonly address: string;
  readonly healthCheck?: EndpointCheck | undefined;
  readonly mesh?: { readonly gateways?: unknown } | undefined;
}

/** `waiting`: it is new, and has no result yet. An endpoint that no host probes counts as passing. */
export function checkStateOf(
  { address, healthCheck, mesh }: Checked,
  results: FailingByCheck,
): "passing" | "failing" | "waiting" {
  if (healthCheck === undefined) return "passing";
  const id = probeIdOf(address, healthCheck.port);
  if (results[healthCheck.name]?.includes(id)) return "failing";
  const isProbed = !isLoopback(address) && !isUnixSocket(address) && mesh?.gateways === undefined;
  const hasPassed = results[passingKeyOf(healthCheck.name)]?.includes(id) ?? true;
  return isProbed && !hasPassed ? "waiting" : "passing";
}

/**
 * Keeps the targets that pass their check. If none does, the probe or the probers' path may be at
 * fault, so they stay unless the check has `failTrafficOnPanic`. They also stay if none has a result,
 * as after an edit of the probe's port, or if the probers' DNS returns other addresses.
 */
export function withoutFailing<Target extends { readonly endpoint: Checked }>(
  targets: readonly Target[],
  results: FailingByCheck | undefined,
): readonly Target[] {
  if (results === undefined) return targets;
  const { passing, failing, waiting } = Object.groupBy(targets, ({ endpoint }) =>
    checkStateOf(endpoint, results),
  );
  if (passing !== undefined || failing === undefined) return passing ?? targets;
  return (waiting ?? failing).filter(({ endpoint }) => !endpoint.healthCheck?.failsOnPanic);
}
