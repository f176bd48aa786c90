// Infers a port's protocol from the first bytes of its connections. One non-HTTP connection makes
// the port opaque, because the agent would reject it on an HTTP port.
import { OPENINGS, type Opening } from "#agent/api/operator/observation.ts";
import type { ProposedPort } from "#agent/api/operator/proposal.ts";

export type Openings = { readonly [opening in Opening]?: number };

/**
 * Well-known ports of server-first or non-HTTP protocols. The agent need not wait for a client's
 * first bytes there.
 */
const OPAQUE_PORTS = new Set([
  ...[21, 25, 110, 119, 143, 465, 587, 993, 995, 1433, 1521, 1883, 2525, 3306, 3307, 4369, 5432],
  ...[5433, 5671, 5672, 5900, 6379, 6380, 6432, 8883, 9042, 9092, 11_211, 27_017, 33_060],
]);

const OPENING_NAMES: Readonly<Record<Opening, string>> = {
  http: "HTTP/1",
  http2: "HTTP/2",
  tls: "TLS",
  greeting: "a server greeting",
  other: "other bytes",
};

/**
 * The protocol for each set of observed openings, joined in the order of OPENINGS. All other sets
 * mean TCP.
 */
const PROTOCOL_BY_OPENINGS = new Map<string, ProposedPort["appProtocol"]>([
  ["http", "HTTP"],
  ["http2", "HTTP2"],
  ["http,http2", undefined],
  ["tls", "TLS"],
]);

export function protocolOf(
  { protocol, port }: Pick<ProposedPort, "protocol" | "port">,
  seen: readonly Openings[],
): Pick<ProposedPort, "appProtocol" | "reason"> {
  if (protocol === "udp") return { appProtocol: "UDP", reason: "datagrams" };
  const countOf = (opening: Opening): number =>
    seen.reduce((sum, one) => sum + (one[opening] ?? 0), 0);
  const kinds = OPENINGS.filter((opening) => countOf(opening) > 0);
  if (kinds.length === 0)
    return OPAQUE_PORTS.has(port)
      ? {
          appProtocol: "TCP",
          reason: "no first bytes were seen, and this port number is not used for HTTP",
        }
      : { appProtocol: undefined, reason: "no first bytes were seen" };
  const reason = `connections began with ${kinds.map((one) => `${OPENING_NAMES[one]} (${countOf(one)})`).join(", ")}`;
  return {
    appProtocol: PROTOCOL_BY_OPENINGS.has(kinds.join())
      ? PROTOCOL_BY_OPENINGS.get(kinds.join())
      : "TCP",
    reason,
  };
}
