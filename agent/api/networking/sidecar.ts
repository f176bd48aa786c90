// Schema of networking.istio.io Sidecar, which limits the services visible to workloads and sets
// the policy for their other outbound traffic.
// https://istio.io/latest/docs/reference/config/networking/sidecar/
import * as z from "zod";
import { isUnixSocket } from "#agent/api/schema/policy-values.ts";
import {
  across,
  fields,
  hasSetting,
  isAddress,
  isWildcardDomain,
  labels,
  list,
  nonEmptyList,
  port,
  portName,
  portProtocolName,
  type Report,
} from "#agent/api/schema/schema-parts.ts";
import { connectionPool } from "./destination-rule.ts";
import { gatewayTls } from "./gateway-tls.ts";

const NAMESPACE = /^(?:~|~?(?:[.*]|[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?))$/;

/** `NAMESPACE/HOST`. */
const importedHost = z.string().check(
  across((text, report) => {
    const [namespace = "", host = "", more] = text.split("/");
    const isHost = host === "*" || isWildcardDomain(host);
    if (!NAMESPACE.test(namespace) || !isHost || more !== undefined)
      report("must be NAMESPACE/HOST, such as `./*`, `shop/*` or `*/api.example.com`");
  }),
);

const NO_TARGET_PORT = { notYet: { targetPort: "remove it; Istio rejects it too" } };

const listenerPort = fields(
  {
    number: port.describe("Port that clients connect to."),
    name: portName.optional().describe("Informational only."),
    protocol: portProtocolName
      .optional()
      .describe("Informational only. The protocol of the service's port applies."),
  },
  NO_TARGET_PORT,
);

const boundAddress = z.string().check(
  across((text, report) => {
    if (text.startsWith("unix:"))
      report("must be an IP address: Unix sockets are not supported yet");
    else if (!isAddress(text)) report("must be an IP address");
  }),
);

const egress = fields({
  port: listenerPort
    .optional()
    .describe(
      "The only port that `hosts` apply to. On this port, the hosts of the entry without a port are not visible. Default: all other ports.",
    ),
  captureMode: z
    .enum(["DEFAULT", "IPTABLES", "NONE"])
    .optional()
    .describe(
      "NONE: these workloads reach `hosts` through a port on their own host (`bind`). Traffic to the services' own addresses then bypasses routes and rules. DEFAULT and IPTABLES: traffic to those addresses is redirected to the agent.",
    ),
  bind: boundAddress
    .optional()
    .describe(
      "Local address at which these workloads reach `hosts`, on the entry's port. Requests go to the service in their Host header, and other connections go to the first service. Other workloads are not affected. Default with captureMode NONE: 127.0.0.1.",
    ),
  hosts: nonEmptyList(importedHost)
    .meta({ refersTo: "service" })
    .describe(
      "Visible services and VirtualServices, as NAMESPACE/HOST. The namespace is the one that declares them, `.` (its own) or `*` (all). The host may be `*` or `*.x`. A leading `~` excludes the hosts, and `~/HOST` excludes them in all namespaces.",
    ),
}).check(
  across(({ port, bind }, report) => {
    if (bind !== undefined && port === undefined) report("requires `port` to be set", "bind");
  }),
);

/** A local address with a port, or a unix socket. */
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
  across(({ http }, report) => {
    if (http?.useClientProtocol === true)
      report(
        "is not supported here: agents carry HTTP/2 between them as HTTP/1.1, so declare the port's protocol",
        "http",
        "useClientProtocol",
      );
  }),
);

/** Certificates can only be given as files, as in Istio. */
const ingressTls = gatewayTls.check(
  across((tls, report) => {
    if (!["SIMPLE", "MUTUAL", "OPTIONAL_MUTUAL"].includes(tls.mode ?? ""))
      report("must be SIMPLE, MUTUAL or OPTIONAL_MUTUAL", "mode");
    for (const name of NOT_IN_SIDECARS)
      if (tls[name] !== undefined)
        report(
          "is not allowed in a Sidecar: write serverCertificate, privateKey and caCertificates",
          name,
        );
  }),
);

const ingress = fields({
  port: fields(
    {
      number: port
        .meta({ refersTo: "workloadPort" })
        .describe("Port that clients connect to. No app needs to listen on it."),
      name: portName
        .optional()
        .describe("Port name. Its prefix may set the protocol, as for a service's port."),
      protocol: portProtocolName.optional().describe("Protocol of the app."),
    },
    NO_TARGET_PORT,
  ).describe("A port of these workloads. It is protected even if no service declares it."),
  captureMode: z
    .enum(["DEFAULT", "IPTABLES", "NONE"])
    .optional()
    .describe(
      "All values are equivalent. Traffic is redirected to the agent, so no process needs to listen on the port.",
    ),
  bind: boundAddress
    .optional()
    .describe(
      "Restricts `defaultEndpoint` to connections to this address. Default: every address.",
    ),
  defaultEndpoint: localEndpoint
    .optional()
    .describe(
      "Where the app listens: 127.0.0.1:PORT, 0.0.0.0:PORT (the address that was dialled) or unix:///PATH. Default: the same port.",
    ),
  tls: ingressTls
    .optional()
    .describe(
      "The agent terminates the clients' TLS, and the app receives plaintext. Only for ports whose PeerAuthentication mode is DISABLE, because other ports are called over mTLS. Clients on the same host must use the host's address for such a port, not a service name.",
    ),
  connectionPool: inboundPool
    .optional()
    .describe("Limits for this port. They replace `inboundConnectionPool`."),
}).check(
  across(({ port, tls }, report) => {
    if (tls !== undefined && !["HTTPS", "TLS"].includes(port.protocol?.toUpperCase() ?? ""))
      report("needs a port of protocol HTTPS or TLS", "tls");
  }),
);

/** Rejects duplicate ports, as Istio does. */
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
      "Workloads in its namespace that it applies to. Default: all that no other Sidecar selects. In `istio-system`, the default covers all namespaces that have no Sidecar.",
    ),
  ingress: list(ingress)
    .check(across((listeners, report) => reportDuplicatePorts(listeners, report)))
    .optional()
    .describe(
      "Maps inbound ports to the addresses where apps listen. Default: as declared in the Workload.",
    ),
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
    .describe(
      "Services visible to these workloads. Default: all services that are exported to them.",
    ),
  outboundTrafficPolicy: fields(
    {
      mode: z
        .enum(["REGISTRY_ONLY", "ALLOW_ANY"])
        .optional()
        .describe(
          "ALLOW_ANY: traffic to services that are not visible passes without routes and rules. REGISTRY_ONLY (default if this section is present): it is denied. Only agents with `--mode all` deny undeclared destinations.",
        ),
    },
    { notYet: { egressProxy: "" } },
  )
    .optional()
    .describe("Handling of traffic to other destinations. Default: the mesh-wide setting."),
  inboundConnectionPool: inboundPool
    .optional()
    .describe(
      "Limits on connections and requests to the app on each port, from all clients together, per host. Excess requests wait or get 503, and excess connections are rejected. Inbound requests are never retried, so `maxRetries` has no effect. Default: unlimited.",
    ),
}).check(hasSetting("workloadSelector"));

export type SidecarSpec = z.infer<typeof sidecarSpec>;

export const sidecarSchema = {
  spec: sidecarSpec,
  description:
    "Limits the services that workloads can see, and sets the policy for their other outbound traffic. The client's agent applies it. It is not a security boundary: use an AuthorizationPolicy to control access to a service.",
  example: "sidecar.yaml",
};
