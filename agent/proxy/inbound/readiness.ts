// The readiness of the service that a tunnel's server name calls, as its own host knows it.
import type { Inbound } from "#agent/proxy/context/arrival.ts";

/**
 * `rejects`: the probe selects a role, such as a database's primary, and has not confirmed it.
 * `closes`: open connections must end.
 */
export function readinessOf({ view: { snapshot }, workload, at }: Inbound) {
  const service = snapshot.services[at.service ?? -1]?.name ?? "";
  const probe =
    workload.probes?.find((one) => one.service === service) ??
    workload.probes?.find((one) => one.service === undefined);
  const isReady = probe === undefined || snapshot.ownReadiness?.[probe.name];
  const closes = probe?.closes?.includes(service) === true;
  return {
    isUnready: isReady === false,
    rejects: isReady !== true && (closes || probe?.service !== undefined),
    closes: isReady === false && closes,
  };
}
