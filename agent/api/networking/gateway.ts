// Schema of networking.istio.io Gateway, which defines the ports on which gateway hosts accept
// external clients.
// https://istio.io/latest/docs/reference/config/networking/gateway/

import * as z from "zod";
import { gatewayPort } from "#agent/api/schema/gateway-port.ts";
import { isHttpProtocol, isTlsProtocol, PORT_PROTOCOLS } from "#agent/api/schema/port-protocol.ts";
import {
  across,
  cidr,
  dnsLabel,
  fields,
  isAddress,
  isWildcardDomain,
  labels,
  nonEmpty,
  nonEmptyList,
  type Report,
  repeats,
} from "#agent/api/schema/schema-parts.ts";
import { gatewayTls } from "./gateway-tls.ts";

/** Client protocols. Istio compares them case-insensitively. */
const protocol = z.string().check(
  across((name, report) => {
    const known = PORT_PROTOCOLS.filter((one) => one !== "UDP");
    if (name.toUpperCase() === "UDP")
      report(
        "must not be UDP, which Istio's Gateway does not support: write a Gateway of gateway.networking.k8s.io and a UDPRoute",
      );
    else if (!known.includes(name.toUpperCase()))
      report(`must be ${known.join(", ")}, not ${JSON.stringify(name)}`);
  }),
);

/** `HOST` or `NAMESPACE/HOST`, where the namespace may be `*` or `.`. */
const serverHost = z.string().check(
  across((text, report) => {
    const [host = "", namespace = "*", more] = text.split("/").reverse();
    const isNamespace =
      namespace === "*" || namespace === "." || dnsLabel.safeParse(namespace).success;
    if (
      more !== undefined ||
      !isNamespace ||
      (host !== "*" && !isWildcardDomain(host) && !isAddress(host))
    )
      report("must be a host such as `shop.example.com`, `*.example.com`, `*` or NAMESPACE/HOST");
  }),
);

const server = fields({
  port: fields(
    {
      number: gatewayPort.describe(
        "Port on which the agent listens. Ports below 1024 do not need root.",
      ),
      name: nonEmpty.describe("Shown in logs."),
      protocol: protocol.describe(
        "Client protocol. HTTP, HTTP2, GRPC: requests over HTTP/1.1 or HTTP/2. GRPC-WEB: the same, and gRPC-Web calls are translated to gRPC. HTTPS: requests over TLS. TLS: connections over TLS. TCP (also MONGO, MYSQL, REDIS): opaque connections.",
      ),
    },
    {
      notYet: { targetPort: "remove it; the agent listens on `number`, and Istio rejects it too" },
    },
  ).describe("The listening port."),
  hosts: nonEmptyList(serverHost).describe(
    "Hosts that clients may request: a name, `*.x` for all subdomains of x, `*-x` for that suffix, or `*` for all. The longest match wins. With `NAMESPACE/HOST`, only VirtualServices in that namespace serve the host. `.` is the Gateway's namespace.",
  ),
  bind: cidr
    .check(
      across((text, report) => {
        if (!isAddress(text)) report("must be an IP address of the host");
      }),
    )
    .optional()
    .describe("Address of the host on which the agent listens. Default: all."),
  name: dnsLabel.optional().describe("Shown in logs."),
  tls: gatewayTls.optional().describe("TLS settings towards clients."),
  defaultEndpoint: nonEmpty.optional().describe("Not used, as in Istio."),
});

function checkServers(servers: ServerSpec[], report: Report): void {
  const isRepeated = repeats();
  for (const [i, { port }] of servers.entries())
    if (isRepeated(port.name)) report(`is named twice: \`${port.name}\``, i, "port", "name");
  servers.forEach(({ port: { protocol: portProtocol }, tls: settings }, i) => {
    const reportTls = (reason: string, ...path: string[]): void =>
      report(reason, i, "tls", ...path);
    if (settings?.httpsRedirect === true && !isHttpProtocol(portProtocol))
      reportTls("is allowed only for protocol HTTP", "httpsRedirect");
    if (isTlsProtocol(portProtocol)) {
      if (settings === undefined) reportTls(`is missing: protocol ${portProtocol} needs it`);
    } else if (settings !== undefined && !isHttpProtocol(portProtocol))
      reportTls(`must not be set for ${portProtocol}: write protocol TLS`);
    else
      for (const name of misplacedIn(settings))
        reportTls("is allowed only for protocols HTTPS and TLS", name);
  });
}

/**
 * TLS fields that are invalid on a plain HTTP port. The default mode may be stated explicitly
 * there.
 */
const misplacedIn = (settings: ServerSpec["tls"] = {}): readonly string[] => [
  ...(settings.mode === undefined || settings.mode === "PASSTHROUGH" ? [] : ["mode"]),
  ...(["serverCertificate", "privateKey", "caCertificates"] as const).filter(
    (name) => settings[name] !== undefined,
  ),
];

export const gatewaySpec = fields({
  selector: labels
    .optional()
    .describe(
      "Labels of the Workloads, in any namespace, whose hosts serve it. Only Workloads with `process: {agent: true}` count. Default: all of them.",
    ),
  servers: nonEmptyList(server)
    .check(across(checkServers))
    .describe("Ports, protocols and hosts that the Gateway serves."),
});

type ServerSpec = z.infer<typeof server>;
export type GatewaySpec = z.infer<typeof gatewaySpec>;
export type GatewayServerSpec = ServerSpec;

export const gatewaySchema = {
  spec: gatewaySpec,
  description:
    "Defines the ports on which gateway hosts accept external clients. A host serves a Gateway if it runs a Workload with `process: {agent: true}` whose labels match the selector. Several hosts can serve one Gateway. VirtualServices that list it in `gateways` route its requests. That Workload's AuthorizationPolicies, RequestAuthentications and limits apply to the Gateway's clients.",
  example: "gateway.yaml",
};
