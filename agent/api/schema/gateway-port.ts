// Schema of a gateway's port, which must not be one of the agent's own. The agent could bind such a
// port a second time, and the gateway would then receive some of the mesh's connections.
import { isAgentPort } from "./constants.ts";
import { across, port } from "./schema-parts.ts";

export const gatewayPort = port.check(
  across((number, report) => {
    if (isAgentPort(number))
      report(`must not be ${number}, which the agent itself listens on: choose another port`);
  }),
);
