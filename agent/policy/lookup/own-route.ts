// How an agent reaches a port of its own host's workloads: by its own mesh port, as any other caller does. The redirect exempts the agent's
// dials, so in plaintext it would reach the app past all policies.

import { MESH_PORT } from "../../api/schema/constants.ts";
import { writeServerName } from "../../api/session/mesh-wire.ts";
import type { MeshRoute } from "../clusters.ts";
import { wireName } from "../match/hosts.ts";
import type { Snapshot } from "../snapshot.ts";
import type { InboundAt } from "./tables.ts";

/** Undefined: no service leads there, so there is no name to ask for. */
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
