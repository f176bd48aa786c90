// The agent's fixed ports and build identifiers.

export const AGENT_VERSION = process.env["IRONMESH_VERSION"] ?? "0.0.0-dev";
/** Distinguishes builds of one version, because each may compile the same policy differently. */
export const AGENT_BUILD = `${AGENT_VERSION}+${process.env["IRONMESH_COMMIT"] ?? "source"}`;
export const HOST_LISTENER_PORT = 15001;
export const INBOUND_PORT = 15006;
/** Listener for connections from this host's containers. */
export const CONTAINER_PORT = 15007;
export const DNS_PORT = 15053;
/**
 * The pipe from which the guard's owner process reads commands
 * (agent/redirect/guard/owner-process.ts).
 */
export const guardPipe = (stateDir: string): string => `${stateDir}/guard`;
