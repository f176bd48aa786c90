// The compiled HealthChecks, and their effect on load balancing (docs/design/gossip.md#health-checks).
import type { ReadinessProbe } from "#agent/api/schema/probe.ts";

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

export interface ProbeTarget {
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

/** By the HealthCheck's name, the results of probeIdOf() that fail it. */
export type FailingByCheck = Readonly<Record<string, readonly string[]>>;

export const probeIdOf = (address: string, port: number): string =>
  address.includes(":") ? `[${address}]:${port}` : `${address}:${port}`;

interface Checked {
  /** An IP address. */
  readonly address: string;
  readonly healthCheck?: EndpointCheck | undefined;
}

export const failsCheck = ({ address, healthCheck }: Checked, failing: FailingByCheck): boolean =>
  healthCheck !== undefined &&
  failing[healthCheck.name]?.includes(probeIdOf(address, healthCheck.port)) === true;

/**
 * Drops the targets that fail their check. If all do, the probe or the probers' path may be at
 * fault, so they stay unless the check has `failTrafficOnPanic`.
 */
export function withoutFailing<Target extends { readonly endpoint: Checked }>(
  targets: readonly Target[],
  failing: FailingByCheck | undefined,
): readonly Target[] {
  if (failing === undefined) return targets;
  const passing = targets.filter(({ endpoint }) => !failsCheck(endpoint, failing));
  if (passing.length > 0) return passing;
  return targets.filter(({ endpoint }) => !endpoint.healthCheck?.failsOnPanic);
}
