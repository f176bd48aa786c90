// Uploads an observation to the config servers, authenticated by the host's certificate. The
// dashboard and `meshctl adopt` read the proposal from there.
import { OBSERVATION_PATH, type Observation } from "#agent/api/operator/observation.ts";
import type { ApiError } from "#agent/api/session/session.ts";
import { exchange } from "#cli/client/exchange.ts";
import { dialServer, parseServerUrl } from "#cli/client/server-connection.ts";
import { readHostFiles } from "#cli/host/state.ts";

const RESPONSE_TIMEOUT_MS = 10_000;
/** A port with this many clients is proposed as open, so further ones change nothing. */
const CALLERS_OF_PORT_MAX = 1_024;

/** Resolves to undefined if a server stored it, otherwise to the reason. Never rejects. */
export async function upload(stateDir: string, seen: Observation): Promise<string | undefined> {
  const files = readHostFiles(stateDir); // read each time, because the agent renews the certificate
  if (files?.ok !== true || files.value.own === undefined)
    return `cannot read this host's certificate in ${stateDir}`;
  const { knownServers, rootsPem, own } = files.value;
  const ports = Map.groupBy(seen.received, ({ protocol, port }) => `${protocol} ${port}`);
  const received = [...ports.values()].flatMap((calls) => calls.slice(0, CALLERS_OF_PORT_MAX));
  const body = JSON.stringify({ ...seen, received });
  const send = async (server: string): Promise<string | undefined> => {
    const url = parseServerUrl(server);
    const socket = await dialServer(url, rootsPem, { timeoutMs: RESPONSE_TIMEOUT_MS, own });
    const request = { method: "PUT", path: OBSERVATION_PATH, host: url.host, body };
    const response = await exchange(socket, request, RESPONSE_TIMEOUT_MS);
    if (response.status === 200) return undefined;
    const { message, problems: [first] = [] } = (JSON.parse(response.body) as ApiError).error;
    return first === undefined ? message : `${message}: ${first.path} ${first.reason}`;
  };
  const reasons = await Promise.all(
    knownServers.map((server) => send(server).catch((error: Error) => error.message)),
  );
  return reasons.includes(undefined) ? undefined : reasons.join("; ");
}
