// Well-known names and ports that both the schemas and the rest of the mesh use.

/**
 * Range of the outbound listeners on loopback, one for each local workload. It lies below the other
 * ports, because RabbitMQ and the gateways between sites have ports above them.
 */
export const OUTBOUND_PORT_FIRST = 14481;

export const OUTBOUND_PORT_LAST = 14992;

export const WORKLOADS_PER_HOST_MAX = OUTBOUND_PORT_LAST - OUTBOUND_PORT_FIRST + 1;
/** The services of one Workload that may have their own probe. */
export const SERVICE_PROBES_MAX = 8;
export const PROBES_PER_HOST_MAX = WORKLOADS_PER_HOST_MAX * (1 + SERVICE_PROBES_MAX);

/** The agent listens here only during its self-test. */
export const SELF_TEST_PORT = OUTBOUND_PORT_LAST + 1;

/** Those ports, and a last one that stays closed: refused connections are redirected to it. */
export const LISTENER_RANGE = [OUTBOUND_PORT_FIRST, SELF_TEST_PORT + 1] as const;

export const GATEWAY_API_GROUP = "gateway.networking.k8s.io";

export const DEFAULT_NAMESPACE = "default";

/** Policies in this namespace apply to every namespace. */
export const ROOT_NAMESPACE = "istio-system";

/** A MeshConfig must have this name and be in the root namespace, so there is at most one. */
export const MESH_CONFIG_NAME = "mesh";

/** TCP port for metrics and health. */
export const METRICS_PORT = 15020;

/** The agents' gossip port. It must be open for UDP and TCP between all hosts. */
export const GOSSIP_PORT = 15946;

/** TCP and UDP port for traffic between agents. */
export const MESH_PORT = 15008;

/** Limits with `scope: MESH` in one mesh. Each write of the quota leader lists them all. */
export const MESH_LIMITS_MAX = 512;

/** True for a port on which an agent listens by default (docs/operations/ports.md). */
export const isAgentPort = (port: number): boolean =>
  [15001, 15006, 15007, 15053, MESH_PORT, METRICS_PORT, GOSSIP_PORT].includes(port) ||
  (LISTENER_RANGE[0] <= port && port <= LISTENER_RANGE[1]);
