// networking.istio.io ServiceEntry and WorkloadEntry: services and machines that are no Workload of ours.
// https://istio.io/latest/docs/reference/config/networking/service-entry/
import * as z from "zod";
import { isOneAddress, isUnixSocket } from "../schema/policy-values.ts";
import { isHttpPort, isTlsPort, isUdpPort, portProtocolName } from "../schema/port-protocol.ts";
import {
  across,
  atLeast,
  cidr,
  dnsLabel,
  exportedTo,
  fields,
  isAddress,
  isDomain,
  labels,
  list,
  locality,
  nonEmpty,
  nonEmptyList,
  port,
  portName,
  type Report,
  wildcardHost,
} from "../schema/schema-parts.ts";

const endpointAddress = z.string().refine((v) => isAddress(v) || isDomain(v) || isUnixSocket(v), {
  error: "must be an IP address, a host name or unix:///PATH",
});

export const workloadEntryFields = {
  address: endpointAddress.describe(
    "IP address; for a service of resolution DNS also a host name, which agents look up; for one of resolution STATIC also a socket on the callers' own hosts, `unix:///PATH` or `unix://@NAME`.",
  ),
  ports: z
    .record(nonEmpty, port)
    .optional()
    .describe("Port name of the service to the port here. Default: the service's targetPort."),
  labels: labels
    .optional()
    .describe(
      "What subsets and selectors choose it by. `networking.istio.io/tunnel: http`: it takes HBONE at port 15008, and must prove `serviceAccount`.",
    ),
  weight: atLeast(0)
    .optional()
    .describe("Share of traffic among endpoints. Default 1, which 0 means too."),
  locality: locality
    .optional()
    .describe(
      "Where it is, as `REGION/ZONE/SUBZONE`: rules with `outlierDetection` prefer endpoints near the caller. The same as labels `topology.kubernetes.io/region`, `topology.kubernetes.io/zone` and `topology.istio.io/subzone`, by which Workloads say it.",
    ),
  network: nonEmpty
    .optional()
    .describe(
      "Label `topology.istio.io/network`, by which `failoverPriority` may tell endpoints apart. Where that network has gateways, hosts of other networks reach it by mTLS through those alone, so never a machine without an agent (docs/tasks/gateways.md, Two sites).",
    ),
  serviceAccount: dnsLabel
    .optional()
    .describe(
      "Service account it runs as; told to telemetry only, since nothing proves it but HBONE.",
    ),
};
/** A machine that backs a service, without an agent of ours unless a Workload says otherwise: dialled in plaintext. */
export const workloadEntrySpec = fields(workloadEntryFields);

const servicePort = fields({
  number: port.describe("Port that callers use."),
  name: portName.describe("Name of the port, unique in the service."),
  protocol: portProtocolName
    .optional()
    .describe(
      "HTTP, HTTP2, GRPC and GRPC-WEB: routed request by request; to all but HTTP in HTTP/2 without TLS. GRPC-WEB: calls in gRPC-Web go on as gRPC. TCP (also MONGO): opaque. TLS, HTTPS: opaque but for the server name in the ClientHello. Default: by `name` (`http-web`), else the first bytes decide.",
    ),
  targetPort: port
    .optional()
    .describe("Port at the endpoints. Default: `number`. Not used with resolution NONE."),
});

/** One after the other as Istio has them. */
const RESOLUTIONS = ["NONE", "STATIC", "DNS", "DNS_ROUND_ROBIN", "DYNAMIC_DNS"] as const;

function checkHosts(hosts: string[], report: Report): void {
  if (hosts.length === 0) report("must not be empty");
  hosts.forEach((host, i) => {
    if (hosts.indexOf(host) !== i) report("is named twice", i);
    if (host === "*") report("must not be `*`", i);
    if (isAddress(host)) report("must be a DNS name; write addresses in `addresses`", i);
  });
}

export const serviceEntrySpec = fields({
  hosts: list(wildcardHost)
    .check(across(checkHosts))
    .describe(
      "DNS names of the service; each gets a virtual IP, but with resolution NONE, and `*.x` (all names below x) or `*-x` (all that end so), which clients look up themselves. These are known by the Host of requests and the server name of TLS; a TCP port of them takes what goes to `addresses`, or without any all that goes to that port and is nobody else's.",
    ),
  addresses: list(cidr)
    .optional()
    .describe(
      "Further addresses that mean this service when dialled, or blocks of them with resolution NONE or STATIC. Agents see what goes to a block in `--mode all` alone.",
    ),
  ports: list(servicePort)
    .check(
      across((ports, report) => {
        ports.forEach((p, i) => {
          if (ports.findIndex((q) => q.number === p.number && isUdpPort(q) === isUdpPort(p)) !== i)
            report(`is declared twice: ${p.number}`, i, "number");
          if (ports.findIndex((q) => q.name === p.name) !== i)
            report(`is declared twice: \`${p.name}\``, i, "name");
        });
      }),
    )
    .default([])
    .describe(
      "Ports of the service. One number may be a TCP and a UDP port, as DNS needs it. Without any nothing reaches it.",
    ),
  location: z
    .enum(["MESH_EXTERNAL", "MESH_INTERNAL"])
    .optional()
    .describe("Told to telemetry: outside the mesh (default) or part of it."),
  resolution: z
    .enum(RESOLUTIONS)
    .optional()
    .describe(
      "STATIC: the addresses of `endpoints`. DNS: all addresses of the host names in `endpoints`, or without any of `hosts`, which each agent that is asked for them looks up at its host's resolvers. DNS_ROUND_ROBIN: the same of one name, and always the first address of its last answer; connections stay when it changes. DYNAMIC_DNS, for `*.x` alone: the name that each request asks for by its Host, or each TLS connection by its server name, looked up like those of DNS. NONE, the default: wherever the client was going.",
    ),
  endpoints: list(workloadEntrySpec)
    .optional()
    .describe("Where the service is. With DNS_ROUND_ROBIN at most one."),
  workloadSelector: fields({
    labels: labels
      .default({})
      .describe("Labels a WorkloadEntry or Workload must have. Default: none, which picks all."),
  })
    .optional()
    .describe(
      "Picks endpoints of this namespace by label. Not together with `endpoints`, and not used with resolution NONE.",
    ),
  subjectAltNames: nonEmptyList(nonEmpty)
    .optional()
    .describe(
      "Names, addresses or URIs of which a server's certificate must have one, where a DestinationRule asks for TLS (SIMPLE, MUTUAL) and names none itself.",
    ),
  exportTo: exportedTo
    .optional()
    .describe(
      'Namespaces whose workloads see it: names, `"."` for its own, `"*"` for all, the default. Where several are for one host, one for the own namespace alone goes first, then the oldest; on a host with workloads of several namespaces the oldest.',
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
      for (const name of Object.keys(endpoint.ports ?? {})) {
        if (!spec.ports.some((p) => p.name === name))
          report("is no port name of this service", "endpoints", i, "ports", name);
      }
    });
    const mayHaveBlocks = ["NONE", "STATIC"].includes(spec.resolution ?? "NONE");
    spec.addresses?.forEach((address, i) => {
      if (!mayHaveBlocks && !isOneAddress(address))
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

/** Connections that go where the client wants have no endpoint. */
function checkNoEndpoints(spec: ResolutionFields, report: Report): void {
  if ((spec.resolution ?? "NONE") === "NONE" && (spec.endpoints ?? []).length > 0)
    report("must not be there with resolution NONE", "endpoints");
}

/** As Istio refuses them too. */
function checkDnsResolution(spec: ResolutionFields, report: Report): void {
  const { resolution, hosts, endpoints, workloadSelector } = spec;
  if (resolution === "DYNAMIC_DNS") checkDynamicDns(spec, report);
  if (resolution !== "DNS" && resolution !== "DNS_ROUND_ROBIN") return;
  const isOne = resolution === "DNS_ROUND_ROBIN";
  if (isOne && (endpoints?.length ?? 0) > 1)
    report("must be one at most with DNS_ROUND_ROBIN", "endpoints");
  hosts.forEach((host, i) => {
    if (host.startsWith("*") && (endpoints?.length ?? 0) === 0 && workloadSelector === undefined)
      report(`is no name to look up with ${resolution}; write \`endpoints\``, "hosts", i);
  });
}

/** Only a Host or a ClientHello names what is to be looked up. */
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
export type WorkloadEntrySpec = z.infer<typeof workloadEntrySpec>;
