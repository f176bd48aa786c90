// Tests the route from this host to a cluster's pods, or to another agent. The agent's own connections bypass the redirect.
import { once } from "node:events";
import { connect, isIP } from "node:net";
import type { QueryBodies, QueryResult } from "#agent/api/messages/queries.ts";
import { codeOf } from "#agent/base/errors.ts";
import { err, ok } from "#agent/base/result.ts";

const TARGETS_MAX = 8;
/** Covers one lost SYN. */
const CONNECT_MS = 2_500;

type Target = QueryBodies["route"][number];

export async function probeRoute(body: unknown): Promise<QueryResult<"route">> {
  if (!Array.isArray(body) || body.length > TARGETS_MAX || !body.every(isTarget))
    return err("the route query is malformed");
  const errors = await Promise.all(body.map(dial));
  return ok(errors.includes(undefined) ? "connected" : (errors[0] ?? "EINVAL"));
}

function isTarget(value: Partial<Target> | null): value is Target {
  const { address, port = 0 } = value ?? {};
  const isPort = Number.isInteger(port) && port > 0 && port <= 65_535;
  return isPort && typeof address === "string" && isIP(address) !== 0;
}

/** Resolves to an errno, or to undefined if the target accepts the connection. */
export async function dial({ address, port }: Target): Promise<string | undefined> {
  const socket = connect({ host: address, port });
  const signal = AbortSignal.timeout(CONNECT_MS);
  try {
    await once(socket, "connect", { signal });
    return undefined;
  } catch (cause) {
    return signal.aborted ? "ETIMEDOUT" : (codeOf(cause) ?? "EIO");
  } finally {
    socket.destroy();
  }
}
