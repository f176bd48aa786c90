// Schemas of networking.istio.io ServiceEntry and WorkloadEntry, which declare services and
// machines that are not Workloads of the mesh.
// https://istio.io/latest/docs/reference/config/networking/service-entry/
import * as z from "zod";
import { isUnixSocket } from "#agent/api/schema/policy-values.ts";
import { isHttpPort, isTlsPort, isUdpPort } from "#agent/api/schema/port-protocol.ts";
import {
  across,
  atLeast,
  cidr,
  dnsLabel,
  exportedTo,
  fields,
  isAddress,
  isDomain,
  isHostName,
  labels,
  list,
  locality,
  nonEmpty,
  nonEmptyList,
  port,
  portName,
  portProtocolName,
  type Report,
  repeats,
  wildcardHost,
} from "#agent/api/schema/schema-parts.ts";

const endpointAddress = z.string().refine((v) => isAddress(v) || isHostName(v) || isUnixSocket(v), {
  error: "must be an IP address, a host name or unix:///PATH",
});

export const workloadEntryFields = {
  address: endpointAddress.describe(
    "IP address. With resolution DNS, also a host name that agents resolve. With resolution STATIC, also a unix socket on each client's host: `unix:///PATH` or `unix://@NAME`.",
  ),
  ports: z
    .record(portName, port)
    .optional()
    .describe(
      "Maps the service's port names to this endpoint's ports. Default: the service's targetPort.",
    ),
  labels: labels
    .optional()
    .describe(
      "Labels for subsets and selectors. With `networking.istio.io/tunnel: http`, the endpoint accepts HBONE on port 15008. With `security.istio.io/tlsMode: istio` in a MESH_INTERNAL service, it accepts a sidecar's mTLS. Either must authenticate as `serviceAccount`.",
    ),
  weight: atLeast(0).optional().describe("Load-balancing weight. Default 1. 0 also means 1."),
  locality: locality
    .optional()
    .describe(
      "Locality as `REGION/ZONE/SUBZONE`. Rules with `outlierDetection` prefer endpoints near the client. Equivalent to the labels `topology.kubernetes.io/region`, `topology.kubernetes.io/zone` and `topology.istio.io/subzone`, which Workloads use.",
    ),
  network: nonEmpty
    .optional()
    .describe(
      "Sets the label `topology.istio.io/network`, which `failoverPriority` can use. If that network has gateways, other networks reach it only through them, over mTLS. They therefore cannot reach a machine without an agent (docs/tasks/egress-and-sites.md, Two sites).",
    ),
  serviceAccount: dnsLabel
    .optional()
    .describe(
      "Service account of the endpoint. HBONE and a sidecar's mTLS verify it. Otherwise it is used only for telemetry.",
    ),
};
/**
 * A machine that backs a service. Unless a Workload declares it, it has no agent and is dialled in
 * plaintext.
 */
export const workloadEntrySpec = fields(workloadEntryFields).check(across(checkUnixPorts));

export function checkUnixPorts(
  { address = "", ports }: { readonly address?: string | undefined; readonly ports?: unknown },
  report: Report,
): void {
  if (isUnixSocket(address) && ports !== undefined)
    report("must not be set for a unix socket", "ports");
}

const servicePort = fields({
  number: port.describe("Port that clients connect to."),
  name: portName.describe("Name of the port, unique in the service."),
  protocol: portProtocolName
    .optional()
    .describe(
      "HTTP, HTTP2, GRPC, GRPC-WEB: routed per request, and all but HTTP are sent as cleartext HTTP/2. GRPC-WEB: gRPC-Web calls are translated to gRPC. TCP (also MONGO): opaque. TLS, HTTPS: opaque except for the SNI. Default: taken from `name` (`http-web`), otherwise detected from the first bytes.",
    ),
  targetPort: port
    .optional()
    .describe("Port at the endpoints. Default: `number`. Not used with resolution NONE."),
});

/** In Istio's order. */
const RESOLUTIONS = ["NONE", "STATIC", "DNS", "DNS_ROUND_ROBIN", "DYNAMIC_DNS"] as const;

function checkHosts(hosts: string[], report: Report): void {
  if (hosts.length === 0) report("must not be empty");
  const seen = new Set<string>();
  hosts.forEach((host, i) => {
    if (seen.has(host)) report("is named twice", i);
    seen.add(host);
    if (host === "*") report("must not be `*`", i);
    if (isAddress(host)) report("must be a DNS name; write addresses in `addresses`", i);
  });
}

export const serviceEntrySpec = fields({
  hosts: list(wildcardHost)
    .check(across(checkHosts))
    .describe(
      "DNS names of the service. Each gets a virtual IP, except with resolution NONE and for the wildcards `*.x` (all subdomains) and `*-x` (suffix). Clients resolve those themselves, and the agent matches them by Host header or SNI. Their TCP ports match traffic to `addresses`, or without addresses, all otherwise unclaimed traffic to that port.",
    ),
  addresses: list(cidr)
    .optional()
    .describe(
      "Further addresses of this service. With resolution NONE or STATIC, CIDR blocks are allowed. Agents intercept traffic to a block only in `--mode all`.",
    ),
  ports: list(servicePort)
    .check(
      across((ports, report) => {
        const [hasNumber, hasName] = [repeats(), repeats()];
        ports.forEach((p, i) => {
          if (hasNumber(`${p.number} ${isUdpPort(p)}`))
            report(`is declared twice: ${p.number}`, i, "number");
          if (hasName(p.name)) report(`is declared twice: \`${p.name}\``, i, "name");
        });
      }),
    )
    .default([])
    .describe(
      "Ports of the service. The same number may be used for both TCP and UDP, as for DNS. A service without ports is unreachable.",
    ),
  location: z
    .enum(["MESH_EXTERNAL", "MESH_INTERNAL"])
    .optional()
    .describe(
      "Whether the service is external (default) or part of the mesh. Used only for telemetry.",
    ),
  resolution: z
    .enum(RESOLUTIONS)
    .optional()
    .describe(
      "STATIC: the addresses of `endpoints`. DNS: all addresses of the host names in `endpoints`, or in `hosts` if there are no endpoints. Each agent resolves them on demand with its host's resolvers. DNS_ROUND_ROBIN: resolves one name and uses the first address of the latest response. Existing connections survive a change. DYNAMIC_DNS, only for `*.x`: resolves each request's Host header or each TLS connection's SNI, as for DNS. NONE (default): the client's original destination.",
    ),
  endpoints: list(workloadEntrySpec)
    .optional()
    .describe("Endpoints of the service. At most one with DNS_ROUND_ROBIN."),
  workloadSelector: fields({
    labels: labels
      .default({})
      .describe(
        "Labels that a WorkloadEntry or Workload must have. Default: none, which selects all.",
      ),
  })
    .optional()
    .describe(
      "Selects endpoints in this namespace by label. Not together with `endpoints`, and not used with resolution NONE.",
    ),
  subjectAltNames: nonEmptyList(nonEmpty)
    .optional()
    .describe(
      "The server's certificate must match one of these names, addresses or URIs. Applies if a DestinationRule enables TLS (SIMPLE, MUTUAL) and sets no subjectAltNames itself. With HBONE or a sidecar's mTLS, further accepted identities.",
    ),
  exportTo: exportedTo
    .meta({ refersTo: "namespace" })
    .optional()
    .describe(
      'Namespaces in which the service is visible: names, `"."` for its own, or `"*"` for all (default). A client uses one namespace\'s entries for a host, and those merge (docs/reference/precedence.md).',
    ),
}).check(
  across((spec, report) => {
    if (spec.endpoints !== undefined && spec.workloadSelector !== undefined)
      report("must have only one of endpoints, workloadSelector");
    checkNoEndpoints(spec, report);
    spec.endpoints?.forEach((endpoint, i) => {
      if (
        spec.resolution === "STATIC" &&
        isDomain(endpoint.address) &&
        !isAddress(endpoint.address)
      )
        report("must be an IP address with resolution STATIC", "endpoints", i, "address");
      if (
        isUnixSocket(endpoint.address) &&
        (spec.resolution !== "STATIC" || spec.ports.length !== 1)
      )
        report(
          "is a unix socket, which needs resolution STATIC and exactly one port",
          "endpoints",
          i,
          "address",
        );
      for (const name of Object.keys(endpoint.ports ?? {})) {
        if (!spec.ports.some((p) => p.name === name))
          report("is not a port name of this service", "endpoints", i, "ports", name);
      }
    });
    const mayHaveBlocks = ["NONE", "STATIC"].includes(spec.resolution ?? "NONE");
    spec.addresses?.forEach((address, i) => {
      if (!mayHaveBlocks && address.includes("/"))
        report(`must be a single address with resolution ${spec.resolution}`, "addresses", i);
    });
    checkDnsResolution(spec, report);
  }),
);

interface ResolutionFields {
  readonly hosts: readonly string[];
  readonly ports: readonly z.infer<typeof servicePort>[];
  readonly resolution?: string | undefined;
  readonly endpoints?: readonly unknown[] | undefined;
  readonly workloadSelector?: unknown;
}

/** With these resolutions, the client chooses the destination. */
function checkNoEndpoints(spec: ResolutionFields, report: Report): void {
  const { resolution = "NONE" } = spec;
  if (["NONE", "DYNAMIC_DNS"].includes(resolution) && spec.endpoints !== undefined)
    report(`must not be set with resolution ${resolution}`, "endpoints");
}

/** Rejects the same DNS configurations as Istio. */
function checkDnsResolution(spec: ResolutionFields, report: Report): void {
  const { resolution, hosts, endpoints, workloadSelector } = spec;
  if (resolution === "DYNAMIC_DNS") checkDynamicDns(spec, report);
  if (resolution !== "DNS" && resolution !== "DNS_ROUND_ROBIN") return;
  const isOne = resolution === "DNS_ROUND_ROBIN";
  if (isOne && (endpoints?.length ?? 0) > 1)
    report("must have at most one entry with DNS_ROUND_ROBIN", "endpoints");
  hosts.forEach((host, i) => {
    if (host.startsWith("*") && (endpoints?.length ?? 0) === 0 && workloadSelector === undefined)
      report(
        `is a wildcard, which resolution ${resolution} cannot resolve; write \`endpoints\``,
        "hosts",
        i,
      );
  });
}

/** DYNAMIC_DNS needs a Host header or a ClientHello to find the name to resolve. */
function checkDynamicDns({ hosts, ports }: ResolutionFields, report: Report): void {
  hosts.forEach((host, i) => {
    if (!host.startsWith("*"))
      report("must be `*.x` with DYNAMIC_DNS; write resolution DNS for one name", "hosts", i);
  });
  ports.forEach((port, i) => {
    if (!isHttpPort(port) && !isTlsPort(port))
      report("must be HTTP, HTTP2, GRPC, TLS or HTTPS with DYNAMIC_DNS", "ports", i, "protocol");
  });
}

export type ServiceEntrySpec = z.infer<typeof serviceEntrySpec>;

export const serviceEntrySchema = {
  spec: serviceEntrySpec,
  description:
    "Declares a service that no Workload backs, such as an external database or an API on the internet.",
  example: "outside-tls.yaml",
};

export const workloadEntrySchema = {
  spec: workloadEntrySpec,
  description: "Declares a machine without an agent. A ServiceEntry selects it by its labels.",
  example: "workload-entry.yaml",
};
