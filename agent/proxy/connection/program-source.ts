// Decides whether the agent's connection for a local program keeps that program's source address.
import { isLoopback, isVirtual } from "#agent/base/net/ip-text.ts";
import type { DataPlaneDeps } from "./deps.ts";

/**
 * Returns `from`, or loopback, which leaves the choice to the kernel. All virtual IPs have the same
 * default source, and an endpoint in another of the host's networks may have no route to it.
 */
export const programSource = (
  from: string,
  dialled: string,
  deps: Pick<DataPlaneDeps, "defaultSourceTo">,
): string =>
  isVirtual(dialled) && !isLoopback(from) && from === deps.defaultSourceTo(dialled)
    ? "127.0.0.1"
    : from;
