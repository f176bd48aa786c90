// networking.istio.io Sidecar: which services workloads see, and what becomes of their other calls.
// https://istio.io/latest/docs/reference/config/networking/sidecar/
import * as z from "zod";
import { isUnixSocket } from "../schema/policy-values.ts";
import { portProtocolName } from "../schema/port-protocol.ts";
import {
  across,
  fields,
  isAddress,
  isWildcardDomain,
  labels,
  list,
  nonEmpty,
  port,
  type Report,
} from "../schema/schema-parts.ts";
import { connectionPool } from "./destination-rule.ts";
import { gatewayTls } from "./gateway-tls.ts";

const NAMESPACE = /^(?:[.*~]|[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?)$/;

/** `NAMESPACE/HOST`. */
const importedHost = z.string().check(
  across((text, report) => {
    const [namespace = "", host = "", more] = text.split("/");
    const isHost = host === "*" || isWildcardDomain(host);
    if (!NAMESPACE.test(namespace) || !isHost || more !== undefined)
      report("must be NAMESPACE/HOST, such as `./*`, `shop/*` or `*/api.example.com`");
  }),
);

const listenerPort = fields({
  number: port.describe("Port that callers use."),
  name: nonEmpty.optional().describe("For people."),
  protocol: nonEmpty.optional().describe("For people: what the service says of its port holds."),
});

const boundAddress = z.string().check(
  across((text, report) => {
    if (text.startsWith("unix:"))
      report("must be an IP address: sockets in the file system are not supported yet");
    else if (!isAddress(text)) report("must be an IP address");
  }),
);

const egress = fields({
  port: listenerPort
    .optional()
    .describe(
      "The only port that `hosts` are for; on it, those of entries without a port are not seen. Default: all other ports.",
    ),
  captureMode: z
    .enum(["DEFAULT", "IPTABLES", "NONE"])
    .optional()
    .describe(
      "NONE: programs of these workloads call `hosts` at a port of their own host (`bind`). Calls to the services' own addresses then pass without routes and rules. Default, and IPTABLES: calls to those addresses are redirected to the agent.",
    ),
  bind: boundAddress
    .optional()
    .describe(
      "Address of their host at which programs of these workloads call `hosts`, at the port's number. Requests go to the service that their Host names, other connections to the first service. Programs of other workloads are not affected. Default with captureMode NONE: 127.0.0.1.",
    ),
  hosts: list(importedHost).describe(
    "Services that are seen: NAMESPACE/HOST, where the namespace may be `.` (its own), `*` (all) or `~` (none), and the host `*` or `*.x`.",
  ),
}).check(
  across(({ port, bind }, report) => {
    if (bind !== undefined && port === undefined) report("needs a port beside it", "bind");
  }),
);

/** An address of the host itself and a port, or a socket in its file system. */
const localEndpoint = z.string().check(
  across((text, report) => {
    const isAddress = /^(?:127\.0\.0\.1|0\.0\.0\.0|\[::1?\]):\d{1,5}$/.test(text);
    const port = Number(text.slice(text.lastIndexOf(":") + 1));
    if (!isUnixSocket(text) && !(isAddress && port >= 1 && port <= 65_535))
      report("must be 127.0.0.1:PORT, 0.0.0.0:PORT or unix:///PATH");
  }),
);

const NOT_IN_SIDECARS = [
  "subjectAltNames",
  "httpsRedirect",
  "credentialName",
  "credentialNames",
  "caCertCredentialName",
  "caCertCredentialNames",
  "tlsCertificates",
] as const;

const inboundPool = connectionPool.check(
  across(({ tcp, http }, report) => {
    if (tcp === undefined && http === undefined) report("must have one of tcp, http");
    if (http?.useClientProtocol === true)
      report(
        "is not supported here: agents carry HTTP/2 among themselves as HTTP/1.1, so declare the port's protocol",
        "http",
        "useClientProtocol",
      );
  }),
);

/** By files alone, as in Istio. */
const ingressTls = gatewayTls.check(
  across((tls, report) => {
    if (!["SIMPLE", "MUTUAL", "OPTIONAL_MUTUAL"].includes(tls.mode ?? ""))
      report("must be SIMPLE, MUTUAL or OPTIONAL_MUTUAL", "mode");
    for (const name of NOT_IN_SIDECARS)
      if (tls[name] !== undefined)
        report("is not for Sidecars: write serverCertificate, privateKey and caCertificates", name);
  }),
);

const ingress = fields({
  port: fields({
    number: port.describe("Port that callers use, and that no app needs to listen on."),
    name: nonEmpty.optional().describe("May say the protocol, as a service's port does."),
    protocol: portProtocolName.optional().describe("What the app speaks."),
  }).describe("A port of these workloads; one that no service declares is guarded, too."),
  captureMode: z
    .enum(["DEFAULT", "IPTABLES", "NONE"])
    .optional()
    .describe(
      "All values mean the same: the redirect brings calls to the agent, so no program needs to listen at the port.",
    ),
  bind: boundAddress
    .optional()
    .describe("`defaultEndpoint` is for calls to this address alone. Default: to every address."),
  defaultEndpoint: localEndpoint
    .optional()
    .describe(
      "Where the app listens: 127.0.0.1:PORT, 0.0.0.0:PORT (the address that was dialled) or unix:///PATH. Default: at that port.",
    ),
  tls: ingressTls
    .optional()
    .describe(
      "The agent ends the TLS of callers, and the app gets what is within. For ports where a PeerAuthentication says DISABLE, since others are called by mTLS. Programs of the same host call such a port at the host's address, and not by a service's name.",
    ),
  connectionPool: inboundPool
    .optional()
    .describe("Limits of this port, in the place of `inboundConnectionPool`."),
}).check(
  across(({ port, tls }, report) => {
    if (tls !== undefined && !["HTTPS", "TLS"].includes(port.protocol?.toUpperCase() ?? ""))
      report("needs a port of protocol HTTPS or TLS", "tls");
  }),
);

/** Istio refuses them too. */
function reportDuplicatePorts(
  listeners: readonly { readonly port?: { readonly number: number } | undefined }[],
  report: Report,
): void {
  const numbers = listeners.map(({ port }) => port?.number);
  numbers.forEach((number, i) => {
    if (number !== undefined && numbers.indexOf(number) !== i)
      report(`is declared twice: ${number}`, i, "port", "number");
  });
}

export const sidecarSpec = fields({
  workloadSelector: fields({
    labels: labels.optional().describe("Labels that a Workload must have."),
  })
    .optional()
    .describe(
      "Workloads of its namespace that it holds for. Default: all for which no Sidecar with a selector does; in namespace `istio-system` those of all namespaces without one.",
    ),
  ingress: list(ingress)
    .check(across((listeners, report) => reportDuplicatePorts(listeners, report)))
    .optional()
    .describe("Where apps listen behind ports. Default: where their Workload says."),
  egress: list(egress)
    .check(
      across((listeners, report) => {
        reportDuplicatePorts(listeners, report);
        listeners.slice(0, -1).forEach(({ port }, i) => {
          if (port === undefined) report("has no port, and so must be the last", i);
        });
      }),
    )
    .optional()
    .describe("What these workloads see. Default: all services that are exported to them."),
  outboundTrafficPolicy: fields(
    {
      mode: z
        .enum(["REGISTRY_ONLY", "ALLOW_ANY"])
        .optional()
        .describe(
          "ALLOW_ANY: calls to services that are not seen pass, without routes and rules. REGISTRY_ONLY, the default where this section is there: they are refused.",
        ),
    },
    { notYet: { egressProxy: "" } },
  )
    .optional()
    .describe("What becomes of other calls. Default: as for the whole mesh."),
  inboundConnectionPool: inboundPool
    .optional()
    .describe(
      "How many connections and requests the app of each port gets from all callers together, per host; requests wait or get 503 beyond that, connections are refused. Apps are asked once, so `maxRetries` never matters. Default: as many as come.",
    ),
});

export type SidecarSpec = z.infer<typeof sidecarSpec>;
