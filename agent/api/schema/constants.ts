// Well-known names and ports that both the schemas and the rest of the mesh use.

/** Range of the outbound listeners on loopback, one for each local workload. */
export const OUTBOUND_PORT_FIRST = 15101;

export const OUTBOUND_PORT_LAST = 15199;

export const DEFAULT_NAMESPACE = "default";

/** Policies here hold for every namespace. */
export const ROOT_NAMESPACE = "istio-system";

/** The only name of a MeshConfig, in the root namespace: so there is one at most. */
export const MESH_CONFIG_NAME = "mesh";

/** TCP port for metrics and health. */
export const METRICS_PORT = 15020;

/** Agents: UDP and TCP, open between all hosts. */
export const GOSSIP_PORT = 15946;

/** TCP and UDP port for traffic between agents. */
export const MESH_PORT = 15008;
