// The agent's fixed ports and build identifiers.

import { VERSION } from "#agent/base/release.ts";
import { COMMIT } from "#agent/io/commit.ts";

/** Distinguishes builds of one version, because each may compile the same policy differently. */
export const AGENT_BUILD = `${VERSION}+${COMMIT}`;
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
