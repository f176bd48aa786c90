// Schemas of gateway.networking.k8s.io TCPRoute, TLSRoute and UDPRoute, which route opaque
// connections and datagrams.
// https://gateway-api.sigs.k8s.io/reference/spec/#tcproute
import type * as z from "zod";
import {
  backend,
  hostname,
  parentRefs,
  resourceName,
  weight,
} from "#agent/api/schema/route-refs.ts";
import { across, fields, isAddress, list, nonEmptyList } from "#agent/api/schema/schema-parts.ts";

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
        if (all.length !== 1) report(`must be exactly one rule: rules cannot match on ${what}`);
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
        error: "must be a host name: SNI cannot contain an IP address",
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
              "must be Gateway: clients in the mesh reach a UDP port by its service name",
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
    "Routes connections that arrive at a TCP listener, at a TLS listener that the agent terminates, or at a Service from within the mesh. If a listener has several, the oldest applies.",
  example: "gateway-protocols.yaml",
};

export const tlsRouteSchema = {
  spec: tlsRouteSpec,
  description:
    "Routes TLS connections by server name (SNI). It applies at a TLS listener, with or without termination, or at a Service's TLS and HTTPS ports within the mesh. A connection whose server name matches no TLSRoute is rejected.",
  example: "gateway-protocols.yaml",
};

export const udpRouteSchema = {
  spec: udpRouteSpec,
  description:
    "Routes datagrams from a UDP listener to UDP ports of services. Datagrams from one client address and port go to the same backend until the flow is idle for 60 s. If a listener has several routes, the oldest applies.",
  example: "gateway-protocols.yaml",
};
