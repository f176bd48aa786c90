// Explains the calls from and to partners that no policy of the mesh decides.

import type { ExplainResult, Explanation } from "#agent/api/messages/decision.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { foreignDomainOf, principalOf, trustDomainOf } from "#agent/policy/authz/identity-parts.ts";
import { unexportedTo } from "#agent/policy/authz/partner-exports.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { ImportedService, KnownCaller, KnownPartner } from "./directory.ts";

const LISTED_MAX = 4;

/**
 * Replaces the policies' verdict if a caller of another trust domain cannot reach the port. `service`
 * is the one that its agent names. `partners` is undefined for a recorded call.
 */
export function unlessUnexported(
  explanation: Explanation,
  port: InboundPort,
  service: string | undefined,
  partners?: readonly KnownPartner[],
): Explanation {
  const { query } = explanation;
  const { from, to } = query;
  const own = trustDomainOf(to.identity) ?? "";
  const domain = foreignDomainOf(from.identity, own);
  if (domain === undefined) return explanation;
  const denied = (reason: string, note: string): Explanation => {
    return { verdict: "denied", reason, query, steps: [], admit: [], notes: [note] };
  };
  const partner = partners?.find(({ name }) => name === domain);
  if (partners !== undefined && partner === undefined)
    return denied(
      `the handshake fails: the mesh's trust domain is ${own}, and ${domain} is no partner`,
      "`meshctl cluster partner list` shows the partners' names, and `meshctl cluster partner connect` adds one",
    );
  if (unexportedTo(from.identity, to.identity ?? "", port, service) !== undefined) {
    const isExportable =
      to.service?.endsWith(".mesh") && !port.isGateway && port.protocol !== "udp";
    return denied(
      `${to.service ?? to.workload} is not exported to the partner ${domain}`,
      isExportable
        ? `run \`meshctl cluster partner connect ${domain} --export ${to.service?.slice(0, -".mesh".length)}\`; an ALLOW policy must name the partner too`
        : "only the TCP ports of an app's services can be exported",
    );
  }
  return partner?.hasAgents === false && port.protocol !== "http" && port.mtls !== "strict"
    ? denied(
        `the partner ${domain} has no agents, so its TLS goes to the app unless the port is HTTP or STRICT`,
        "declare the port's `protocol` as HTTP, or make it STRICT with a PeerAuthentication",
      )
    : explanation;
}

/** A `port` of 0 means any. */
export function explainCallToPartner(
  { identity, address }: KnownCaller,
  { host, partner, endpoints }: ImportedService,
  { trustDomain, port }: { readonly trustDomain: string; readonly port: number },
): ExplainResult {
  const query = { from: { identity, address }, to: { workload: host, port, service: host } };
  const result = (verdict: Explanation["verdict"], reason: string, ...notes: string[]) => ({
    hosts: [],
    explanation: { verdict, reason, query, steps: [], admit: [], notes },
  });
  if (trustDomainOf(identity) !== trustDomain)
    return result("denied", "only the mesh's own workloads and hosts can call an imported service");
  const path = identity?.slice(`spiffe://${trustDomain}`.length);
  const listed = (names: readonly string[]) => formatList([...new Set(names)], LISTED_MAX);
  const addresses = endpoints.flatMap((one) => one.addresses);
  return result(
    "unknown",
    `the policies of the partner ${partner} decide, and see the principal NAME${path}, where NAME is the partner's name for this mesh`,
    endpoints.length === 0
      ? "the partner lists no ready endpoint, so the call fails"
      : `the client's agent connects through ${listed(addresses.map((one) => `${one.address} port ${one.port}`))}, with mTLS up to ${listed(endpoints.map((one) => principalOf(one.identity) ?? ""))}`,
    `in the partner's mesh, run \`meshctl explain --from NAME${path} --to ${host.split(".", 2).join(".")}\``,
  );
}
