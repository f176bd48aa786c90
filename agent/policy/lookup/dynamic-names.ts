// The names of dynamic ports, on the wire and in metrics.
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { DYNAMIC_SERVICE, writeServerName } from "#agent/api/session/mesh-wire.ts";
import type { MeshTarget } from "#agent/base/net/net.ts";
import type { DynamicPeer } from "#agent/policy/snapshot.ts";

/** `as` is the identity whose certificate the agent presents. */
export const dynamicTarget = (
  { address, workload, namespace, identity }: DynamicPeer,
  port: number,
  as: string,
  alpn: string,
): MeshTarget => ({
  is: "mesh",
  address,
  port: MESH_PORT,
  as,
  serverName: writeServerName({ port, service: DYNAMIC_SERVICE, workload, namespace }),
  alpn,
  peers: [identity],
});

/** Stands for all dynamic ports of a workload in metrics, so that new ports add no series. */
export const dynamicServiceOf = (workload: string, namespace: string) => ({
  host: `${DYNAMIC_SERVICE}.${workload}.${namespace}`,
  name: DYNAMIC_SERVICE,
  namespace,
});
