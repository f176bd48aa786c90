// The readiness probes of a Workload. One probe decides each pair of a workload and a service: the
// service's own, or else the workload's. Hosts report and query the results by the probes' names.

import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import type { WorkloadSpec } from "./workload.ts";

export interface NamedProbe {
  /** See probeNameOf(). */
  readonly name: string;
  /** Absent: the workload's probe, for all services without their own. */
  readonly service?: string | undefined;
  readonly spec: ReadinessProbe;
  /** The services whose connections close when it fails. Absent: none. */
  readonly closes?: readonly string[] | undefined;
}

/** `NAMESPACE/WORKLOAD`, or `NAMESPACE/WORKLOAD/SERVICE` for a service's own probe. */
export const probeNameOf = (workload: string, service: string | undefined): string =>
  service === undefined ? workload : `${workload}/${service}`;

/** `NAMESPACE/WORKLOAD` */
export const workloadOfProbe = (name: string): string => name.split("/", 2).join("/");

/** `workload` is `NAMESPACE/NAME`. */
export function namedProbesOf(
  workload: string,
  { probe, services = [] }: Pick<WorkloadSpec, "probe" | "services">,
): NamedProbe[] {
  const named = (spec: ReadinessProbe, service?: string): NamedProbe => {
    const closes = services
      .filter((one) => one.closeConnectionsWhenUnready && (one.probe && one.name) === service)
      .map(({ name }) => name);
    return {
      name: probeNameOf(workload, service),
      spec,
      ...(service !== undefined && { service }),
      ...(closes.length > 0 && { closes }),
    };
  };
  const own = services.flatMap((one) => (one.probe ? named(one.probe, one.name) : []));
  return probe === undefined ? own : [named(probe), ...own];
}

/**
 * The failing probes that show a problem. A service's own probe selects a role, so it may fail,
 * unless the app has none of its several roles.
 */
export function blockingProbes(
  probes: readonly NamedProbe[],
  isFailing: (name: string) => boolean,
): NamedProbe[] {
  const ofServices = probes.filter(({ service }) => service !== undefined);
  const hasNoRole = ofServices.length > 1 && ofServices.every(({ name }) => isFailing(name));
  return probes.filter(({ name, service }) => isFailing(name) && (!service || hasNoRole));
}

/** The time in which a probe of a dead app reaches its `failureThreshold`. */
export const failureTimeMs = ({ periodSeconds, failureThreshold }: ReadinessProbe): number =>
  (periodSeconds || 10) * (failureThreshold || 3) * 1_000;

/** True if an endpoint's readiness settings belong to its service, so no other service may copy them. */
export const hasServiceReadiness = ({
  probedService,
  closeAfterDownMs,
}: CatalogEndpoint): boolean => probedService !== undefined || closeAfterDownMs !== undefined;
