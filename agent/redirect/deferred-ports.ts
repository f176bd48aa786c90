// Leaves the new TCP ports of a step of `meshctl adopt` out of the redirect, while the proxy already
// serves them over mTLS. Plaintext then reaches the app as before the step. Pure.
import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

export interface DeferredPorts {
  readonly workload: { readonly namespace: string; readonly name: string };
  readonly ports: readonly number[];
}

const isTcpAt = ({ protocol, appPort }: InboundPort, ports: readonly number[]): boolean =>
  protocol !== "udp" && ports.includes(appPort);

/** Those of `wanted` that no Workload has yet, so that a deferral never lifts a protection. */
export function undeclaredIn({ workloads }: Snapshot, wanted: DeferredPorts): DeferredPorts {
  const declared = workloads.flatMap(({ ports }) => ports);
  const ports = wanted.ports.filter((port) => !declared.some((one) => isTcpAt(one, [port])));
  return { ...wanted, ports };
}

export function withoutPorts(snapshot: Snapshot, deferred: DeferredPorts | undefined): Snapshot {
  if (deferred === undefined) return snapshot;
  const workloads = snapshot.workloads.map((one) =>
    one.namespace === deferred.workload.namespace && one.name === deferred.workload.name
      ? { ...one, ports: one.ports.filter((port) => !isTcpAt(port, deferred.ports)) }
      : one,
  );
  return { ...snapshot, workloads };
}
