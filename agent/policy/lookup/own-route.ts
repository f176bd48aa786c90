// Builds the route from an agent to a workload on its own host, through its own mesh port like any
// other client. The redirect exempts the agent's connections, so a plaintext dial would bypass all
// policies.

import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { writeServerName } from "#agent/api/session/mesh-wire.ts";
import type { MeshRoute } from "#agent/policy/clusters.ts";
import { wireName } from "#agent/policy/match/hosts.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { InboundAt } from "./tables.ts";

/** Returns undefined if no service uses the port, because there is then no server name to send. */
export function ownRoute(
  { workloads, services }: Pick<Snapshot, "workloads" | "services">,
  { workload, port: { appPort: port, services: calledAs } }: InboundAt,
): MeshRoute | undefined {
  const called = workloads[workload];
  const service = services[calledAs[0]?.service ?? -1];
  if (called === undefined || service === undefined) return undefined;
  const { name, namespace, identity } = called;
  const serverName = writeServerName({
    port,
    service: wireName(service),
    workload: name,
    namespace,
  });
  return { port: MESH_PORT, serverName, identity };
}
