// Schema of a gateway's port, which must not be one of the agent's own. The agent could bind such a
// port a second time, and the gateway would then receive some of the mesh's connections.
import { GOSSIP_PORT, MESH_PORT, METRICS_PORT } from "./constants.ts";
import { across, port } from "./schema-parts.ts";

/** agent/control/state/options.ts names the others. */
const AGENT_PORTS = [15_001, 15_006, 15_007, MESH_PORT, METRICS_PORT, 15_053, GOSSIP_PORT];
const OUTBOUND = { first: 15_101, last: 15_199 };

export const gatewayPort = port.check(
  across((number, report) => {
    const isOutbound = number >= OUTBOUND.first && number <= OUTBOUND.last;
    if (isOutbound || AGENT_PORTS.includes(number))
      report(`must not be ${number}, which the agent itself listens on: choose another port`);
  }),
);
