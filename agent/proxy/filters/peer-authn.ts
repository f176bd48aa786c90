// Peer authentication filter: denies plaintext requests on a STRICT port. The data plane rejects new
// plaintext connections itself, so this filter only stops connections that predate the policy.

import { violatesStrictMtls } from "#agent/policy/authz/authorize.ts";
import { byPeerAuthentication } from "#agent/proxy/context/arrival.ts";
import type { FilterRequest, HttpFilter } from "#agent/proxy/context/http-filter.ts";
import { type LocalReply, localReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import type { FilterFactory } from "./factory.ts";

function requireMtls(request: FilterRequest): LocalReply | undefined {
  const { caller, inbound } = request;
  if (!violatesStrictMtls(caller, inbound.at.port)) return undefined;
  return request.deny(localReply(FAILURES.denied), byPeerAuthentication(inbound));
}

const FILTER: HttpFilter = { onRequest: requireMtls, onTunnel: requireMtls };

export const peerAuthn: FilterFactory = {
  create: (_workload, port) => (port.mtls === "strict" ? FILTER : undefined),
};
