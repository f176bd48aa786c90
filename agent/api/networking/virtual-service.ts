// networking.istio.io VirtualService: how requests for a host are matched and where they go.
// https://istio.io/latest/docs/reference/config/networking/virtual-service/
import * as z from "zod";
import { headerOperations } from "../schema/http-fields.ts";
import {
  across,
  atLeast,
  cidr,
  dnsLabel,
  duration,
  exportedTo,
  fields,
  isAddress,
  labels,
  list,
  nonEmpty,
  port,
  type Report,
  servedHost,
  subsetName,
  wholePercent,
  wildcardHost,
} from "../schema/schema-parts.ts";
import { corsPolicy } from "./cors-policy.ts";
import { gateways, httpMatch } from "./http-match.ts";
import { directResponse, fault, percentage, redirect, retries, rewrite } from "./route-actions.ts";

const destination = fields(
  {
    host: servedHost.describe(
      "Service that gets the request. A short name is looked up in this resource's namespace. `*.x` is the ServiceEntry of that name.",
    ),
    subset: subsetName
      .optional()
      .describe("Subset of that service, declared by a DestinationRule for the same host."),
    port: fields({ number: port.describe("Port of the service.") })
      .optional()
      .describe("Needed only when the service has several ports and the one called is not meant."),
  },
  { named: "Destination" },
);

const weight = atLeast(0)
  .optional()
  .describe(
    "Share of requests, relative to the sum over the route. Default 0 with several destinations, all with one.",
  );

type Weighted = { weight?: number | undefined }[];
function checkWeights(routes: Weighted, report: Report): void {
  if (routes.length === 0) report("must name at least one destination");
  const total = routes.reduce((sum, r) => sum + (r.weight ?? 0), 0);
  if (routes.length > 1 && total === 0)
    report("must give a weight above 0 to at least one of several destinations");
  if (total > 2 ** 31 - 1) report("must have weights whose sum is at most 2147483647");
}

const httpRouteDestination = fields({
  destination: destination.describe("Where these requests go."),
  weight,
  headers: headerOperations
    .optional()
    .describe("Header edits for requests to this destination and their responses."),
});

const delegate = fields({
  name: nonEmpty.describe("A VirtualService without hosts."),
  namespace: dnsLabel.optional().describe("Default: this resource's own."),
});

const httpRoute = fields(
  {
    name: z.string().optional().describe("Shown in logs and metrics."),
    match: list(httpMatch)
      .optional()
      .describe("Any of these; within one, all that is given must hold. Default: every request."),
    route: list(httpRouteDestination)
      .check(across(checkWeights))
      .optional()
      .describe("Where the requests go, by weight."),
    delegate: delegate
      .optional()
      .describe(
        "Instead of `route`: all routes of another VirtualService, as far as these matches reach. It inherits what it does not say itself.",
      ),
    redirect: redirect.optional().describe("Answers with a redirect instead of forwarding."),
    directResponse: directResponse
      .optional()
      .describe("Answers with this status instead of forwarding."),
    rewrite: rewrite.optional().describe("Changes path or host before forwarding."),
    timeout: duration
      .optional()
      .describe("For the whole request, retries included; 504 after it. Default: none."),
    retries: retries
      .optional()
      .describe(
        "When a failed try is repeated. Default: 2 attempts on Istio's conditions; `{}`: never.",
      ),
    fault: fault.optional().describe("Injected delays and failures, to test clients with."),
    headers: headerOperations.optional().describe("Header edits for all of this route."),
    mirror: destination
      .optional()
      .describe(
        "Gets a copy of the requests; what it answers is thrown away. Header edits and rewrites hold for copies too.",
      ),
    mirrorPercentage: percentage.describe("Share of requests that `mirror` gets. Default: all."),
    mirrorPercent: wholePercent.optional().describe("Older form of mirrorPercentage."),
    mirror_percent: wholePercent.optional().describe("Older form of mirrorPercentage."),
    mirrors: list(
      fields({
        destination: destination.describe("Gets a copy of the requests."),
        percentage: percentage.describe("Share of requests that it gets. Default: all."),
      }),
    )
      .optional()
      .describe("Further destinations that get copies."),
    corsPolicy: corsPolicy
      .optional()
      .describe("Which pages of other origins may call from a browser (CORS)."),
  },
  {
    notYet: {},
  },
).check(
  across((value, report) => {
    const actions = [value.route, value.redirect, value.directResponse, value.delegate];
    if (actions.filter((a) => a !== undefined).length !== 1)
      report("must have exactly one of route, redirect, directResponse, delegate");
    if ((value.route ?? value.delegate) !== undefined) return;
    for (const name of ["rewrite", "fault"] as const)
      if (value[name] !== undefined) report("holds only for a route that forwards", name);
  }),
);

const tcpRoute = fields({
  match: list(
    fields({
      destinationSubnets: list(cidr)
        .optional()
        .describe("Addresses that were dialled, any of these blocks."),
      sourceSubnet: cidr.optional().describe("Not used: Istio does not use it either."),
      port: port.optional().describe("Port of the service that was called."),
      sourceLabels: labels.optional().describe("Labels the calling workload must have."),
      sourceNamespace: z.string().optional().describe("Namespace of the calling workload."),
      gateways: gateways
        .optional()
        .describe(
          "Where this match holds, among the `gateways` of the resource. Default: all of them.",
        ),
    }),
  )
    .optional()
    .describe("Any of these; within one, all that is given must hold. Default: every connection."),
  route: list(fields({ destination: destination.describe("Where these connections go."), weight }))
    .check(across(checkWeights))
    .describe("Where the connections go, by weight."),
});

const tlsRoute = fields({
  match: list(
    fields(
      {
        sniHosts: list(wildcardHost)
          .check(
            across((hosts, report) => {
              if (hosts.length === 0) report("must not be empty");
              hosts.forEach((host, at) => {
                if (isAddress(host)) report("must be a name: a ClientHello names no address", at);
                if (host === "*")
                  report("must not be `*`: name what is within this resource's hosts", at);
              });
            }),
          )
          .describe(
            "Server names, any of these: as clients send them, or `*.x` for all below x, or `*-x` for all that end so. Each within this resource's `hosts`.",
          ),
        destinationSubnets: list(cidr)
          .optional()
          .describe("Addresses that were dialled, any of these blocks."),
        port: port.optional().describe("Port of the service that was called."),
        sourceLabels: labels.optional().describe("Labels the calling workload must have."),
        sourceNamespace: z.string().optional().describe("Namespace of the calling workload."),
        gateways: gateways
          .optional()
          .describe(
            "Where this match holds, among the `gateways` of the resource. Default: all of them.",
          ),
      },
      { notYet: { sourceSubnet: "" } },
    ),
  )
    .check(
      across((matches, report) => {
        if (matches.length === 0) report("must not be empty: `sniHosts` say what it is for");
      }),
    )
    .describe("Any of these; within one, all that is given must hold."),
  route: list(fields({ destination: destination.describe("Where these connections go."), weight }))
    .check(across(checkWeights))
    .describe("Where the connections go, by weight."),
});

function checkHosts(hosts: string[], report: Report): void {
  if (hosts.length === 0)
    report("must not be empty: leave it out if other VirtualServices delegate here");
  hosts.forEach((host, i) => {
    if (hosts.indexOf(host) !== i) report("is named twice", i);
  });
}

export const virtualServiceSpec = fields(
  {
    hosts: list(wildcardHost)
      .check(across(checkHosts))
      .optional()
      .describe(
        "Hosts whose requests these rules are for. Left out only where other VirtualServices delegate to this one. A short name is looked up in this resource's namespace; it must be a service of the mesh for callers within the mesh to reach it. `*` at Gateways alone.",
      ),
    gateways: gateways
      .optional()
      .describe(
        "Where these rules hold: at Gateways, by NAME or NAMESPACE/NAME, and for callers within the mesh where `mesh` is listed. Default: `mesh` alone.",
      ),
    http: list(httpRoute)
      .optional()
      .describe("Rules for HTTP ports, first match wins. A request that none matches gets 404."),
    tcp: list(tcpRoute)
      .optional()
      .describe(
        "Rules for opaque TCP ports, first match wins. Without a match: the service itself.",
      ),
    tls: list(tlsRoute)
      .optional()
      .describe(
        "Rules for ports of protocol TLS or HTTPS, by the server name of the client's ClientHello, which is passed on as it came; first match wins. Where there are any, what none matches is refused; elsewhere such ports follow `tcp`.",
      ),
    exportTo: exportedTo
      .optional()
      .describe(
        "Namespaces whose callers these rules are for: `*` all (the default), `.` its own, or names.",
      ),
  },
  { notYet: {} },
).check(
  across((spec, report) => {
    if ((spec.http ?? spec.tcp ?? spec.tls) === undefined) report("must have http, tcp or tls");
    if (spec.hosts === undefined)
      spec.http?.forEach(({ delegate }, i) => {
        if (delegate === undefined) return;
        report("must not be there: others delegate here, and no further", "http", i, "delegate");
      });
    const { gateways: gatewayNames = [], hosts = [] } = spec;
    if (hosts.includes("*") && (gatewayNames.length === 0 || gatewayNames.includes("mesh")))
      report("must not be `*` for callers within the mesh: name the hosts, or `gateways`", "hosts");
  }),
);

export type VirtualServiceSpec = z.infer<typeof virtualServiceSpec>;
export type HttpRouteSpec = z.infer<typeof httpRoute>;
export type TcpRouteSpec = z.infer<typeof tcpRoute>;
export type TlsRouteSpec = z.infer<typeof tlsRoute>;
export type DestinationSpec = z.infer<typeof destination>;
