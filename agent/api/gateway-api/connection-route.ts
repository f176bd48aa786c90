// Schemas of gateway.networking.k8s.io TCPRoute, TLSRoute and UDPRoute, which route opaque
// connections and datagrams.
// https://gateway-api.sigs.k8s.io/reference/spec/#tcproute
import type * as z from "zod";
import { backend, hostname, parentRefs, resourceName, weight } from "../schema/route-refs.ts";
import { across, fields, isAddress, list, nonEmptyList } from "../schema/schema-parts.ts";

const rulesFor = (what: "connections" | "datagrams") =>
  list(
    fields({
      name: resourceName.optional().describe("Name in logs. Default: the rule's index, from 0."),
      backendRefs: nonEmptyList(fields({ ...backend, weight })).describe(
        `Backends for the ${what}. If a backend does not exist or is not permitted, its share is rejected.`,
      ),
    }),
  )
    .check(
      across((all, report) => {
        if (all.length !== 1) report(`must be one rule: nothing tells ${what} apart`);
      }),
    )
    .describe(`Exactly one rule, which routes the ${what}.`);
const rules = rulesFor("connections");

export const tcpRouteSpec = fields({ parentRefs, rules }, { notYet: { useDefaultGateways: "" } });
export type TcpRouteSpec = z.infer<typeof tcpRouteSpec>;

export const tlsRouteSpec = fields(
  {
    parentRefs,
    hostnames: nonEmptyList(
      hostname.refine((name) => !isAddress(name), {
        error: "must be a name: a ClientHello names no address",
      }),
    )
      .optional()
      .describe(
        "Server names (SNI) to match, intersected with the listener's. Default: all of the listener's.",
      ),
    rules,
  },
  { notYet: { useDefaultGateways: "" } },
);
export type TlsRouteSpec = z.infer<typeof tlsRouteSpec>;

export const udpRouteSpec = fields(
  {
    parentRefs: parentRefs.check(
      across((refs, report) => {
        refs?.forEach(({ kind }, i) => {
          if (kind === "Service")
            report(
              "must be Gateway: callers within the mesh reach a UDP port by the name of its service",
              i,
              "kind",
            );
        });
      }),
    ),
    rules: rulesFor("datagrams"),
  },
  { notYet: { useDefaultGateways: "" } },
);
export type UdpRouteSpec = z.infer<typeof udpRouteSpec>;

export const tcpRouteSchema = {
  spec: tcpRouteSpec,
  description:
    "Where connections go that come to a listener of protocol TCP, or of TLS that the agent ends, or to a Service from within the mesh. Of several for one listener the oldest holds.",
};

export const tlsRouteSchema = {
  spec: tlsRouteSpec,
  description:
    "Where TLS connections go, by the server name that the client asks for: at a listener of protocol TLS, whether the agent ends the TLS or not, or at a Service's ports of protocol TLS or HTTPS within the mesh. There a name that no TLSRoute has is refused.",
};

export const udpRouteSchema = {
  spec: udpRouteSpec,
  description:
    "Where datagrams go that come to a listener of protocol UDP: to UDP ports of services. Datagrams of one client address and port go to one backend until 60 s pass without any. Of several routes for one listener the oldest holds.",
};
