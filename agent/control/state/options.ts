// The agent's fixed ports, its build identifier, and the redirect's settings that follow from its options.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { VERSION } from "#agent/base/release.ts";
import { COMMIT } from "#agent/io/commit.ts";

/** Distinguishes builds of one version, because each may compile the same policy differently. */
export const AGENT_BUILD = `${VERSION}+${COMMIT}`;
export const HOST_LISTENER_PORT = 15001;
export const INBOUND_PORT = 15006;
/** Listener for connections from this host's containers. */
export const CONTAINER_PORT = 15007;
export const DNS_PORT = 15053;

/** The agent and `meshctl host redirect` must plan the same rules. Each adds the host's facts. */
export const redirectSettingsOf = (options: AgentOptions) => ({
  backend: options.redirect === "none" ? ("auto" as const) : options.redirect,
  mode: options.mode,
  hostListenerPort: HOST_LISTENER_PORT,
  inboundPort: INBOUND_PORT,
  containerPort: CONTAINER_PORT,
  meshPort: MESH_PORT,
  dnsPort: DNS_PORT,
  exclusions: {
    uids: options.excludeUids,
    cidrs: options.excludeCidrs,
    ports: options.excludePorts,
  },
  defaultDenyPorts: options.defaultDenyPorts,
  sshPorts: [22],
  guardPipe: `${options.stateDir}/guard`,
});
