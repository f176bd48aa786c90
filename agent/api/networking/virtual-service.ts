// Schema of networking.istio.io VirtualService, which matches and routes the requests for a host.
// https://istio.io/latest/docs/reference/config/networking/virtual-service/
import * as z from "zod";
import { headerOperations } from "#agent/api/schema/http-fields.ts";
import { isHostHeader } from "#agent/api/schema/policy-values.ts";
import {
  across,
  atLeast,
  cidr,
  dnsLabel,
  duration,
  fields,
  labels,
  list,
  nonEmpty,
  port,
  type Report,
  repeats,
  ruleExportedTo,
  servedHost,
  subsetName,
  wholePercent,
  wildcardHost,
} from "#agent/api/schema/schema-parts.ts";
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
      .describe(
        "Needed only if the service has several ports and the target differs from the port that was called.",
      ),
  },
  { named: "Destination" },
);

const weight = atLeast(0)
  .optional()
  .describe(
    "Share of requests, relative to the sum of the route's weights. Default: 0 with several destinations. A single destination gets everything.",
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
      .describe(
        "Any entry may match, and all conditions within an entry must match. Default: every request.",
      ),
    route: list(httpRouteDestination)
      .check(across(checkWeights))
      .optional()
      .describe("Where the requests go, by weight."),
    delegate: delegate
      .optional()
      .describe(
        "Alternative to `route`: uses the routes of another VirtualService, restricted to these matches. The delegate inherits the settings that it leaves unset.",
      ),
    redirect: redirect.optional().describe("Responds with a redirect instead of forwarding."),
    directResponse: directResponse
      .optional()
      .describe("Responds with this status instead of forwarding."),
    rewrite: rewrite.optional().describe("Changes path or host before forwarding."),
    timeout: duration
      .optional()
      .describe(
        "Timeout for the whole request, including retries. The client then gets 504. Default: none.",
      ),
    retries: retries
      .optional()
      .describe(
        "Retry policy. Default: 2 retries on Istio's default conditions. `{}` disables retries.",
      ),
    fault: fault.optional().describe("Injected delays and failures, to test clients with."),
    headers: headerOperations
      .optional()
      .describe("Header edits for all destinations of this route."),
    mirror: destination
      .optional()
      .describe(
        "Receives a copy of each request. Its responses are discarded. Header edits and rewrites also apply to the copies.",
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
      .describe("Further destinations that receive copies of the requests."),
    corsPolicy: corsPolicy
      .optional()
      .describe("CORS policy for browser requests from other origins."),
  },
  {
    notYet: {},
  },
).check(
  across((value, report) => {
    const actions = [value.route, value.redirect, value.directResponse, value.delegate];
    if (actions.filter((a) => a !== undefined).length !== 1)
      report("must have exactly one of route, redirect, directResponse, delegate");
    const { set, add } = value.headers?.request ?? {};
    const hostEdits = [set, add].flatMap((edits) => Object.keys(edits ?? {})).filter(isHostHeader);
    if (hostEdits.length + Number(value.rewrite?.authority !== undefined) > 1)
      report("sets the host twice: keep `rewrite.authority` or one header edit", "headers");
    if ((value.route ?? value.delegate) !== undefined) return;
    for (const name of ["rewrite", "fault"] as const)
      if (value[name] !== undefined)
        report("is allowed only for a route that forwards requests", name);
  }),
);

const destinationSubnets = list(cidr)
  .optional()
  .describe("The destination address must be in one of these blocks.");
const connectionMatch = {
  port: port
    .meta({ refersTo: "calledPort" })
    .optional()
    .describe("Port of the service that was called."),
  sourceLabels: labels
    .meta({ refersTo: "workloadLabel" })
    .optional()
    .describe("Labels the calling workload must have."),
  sourceNamespace: z
    .string()
    .meta({ refersTo: "namespace" })
    .optional()
    .describe("Namespace of the calling workload."),
  gateways: gateways
    .meta({ refersTo: "gateway" })
    .optional()
    .describe("Restricts this match to some of the resource's `gateways`. Default: all of them."),
};
const connectionDestinations = list(
  fields({ destination: destination.describe("Where these connections go."), weight }),
)
  .check(across(checkWeights))
  .describe("Where the connections go, by weight.");

const tcpRoute = fields({
  match: list(
    fields({
      destinationSubnets,
      sourceSubnet: cidr.optional().describe("Not used: Istio does not use it either."),
      ...connectionMatch,
    }),
  )
    .optional()
    .describe(
      "Any entry may match, and all conditions within an entry must match. Default: every connection.",
    ),
  route: connectionDestinations,
});

const tlsRoute = fields({
  match: list(
    fields(
      {
        sniHosts: list(wildcardHost)
          .check(
            across((hosts, report) => {
              if (hosts.length === 0) report("must not be empty");
            }),
          )
          .describe(
            "Server names (SNI) to match: an exact name, `*.x` for all subdomains of x, `*-x` for that suffix, or `*` for every connection, also without SNI. Each must be within this resource's `hosts`.",
          ),
        destinationSubnets,
        ...connectionMatch,
      },
      { notYet: { sourceSubnet: "" } },
    ),
  )
    .check(
      across((matches, report) => {
        if (matches.length === 0) report("must not be empty: a TLS route needs `sniHosts`");
      }),
    )
    .describe("Any entry may match, and all conditions within an entry must match."),
  route: connectionDestinations,
});

function checkHosts(hosts: string[], report: Report): void {
  if (hosts.length === 0)
    report("must not be empty: leave it out if other VirtualServices delegate here");
  const wildcards = new Set(hosts.filter((host) => host.startsWith("*")));
  const isRepeated = repeats();
  hosts.forEach((host, i) => {
    const wider =
      wildcards.size > 0
        ? wildcardsOver(host).find((one) => one !== host && wildcards.has(one))
        : undefined;
    if (isRepeated(host)) report("is named twice", i);
    else if (wider !== undefined) report(`is part of ${wider}: remove one of them`, i);
  });
}

/** Every wildcard that matches the host. Lookups of these take linear time for any number of hosts. */
const wildcardsOver = (host: string): string[] =>
  Array.from(
    { length: Math.min(host.length, 253) },
    (_, length) => `*${host.slice(host.length - length)}`,
  );

/**
 * Rejects a server name that cannot be one of the hosts. The names of one service share their first
 * label, and only the compiler can resolve them.
 */
function checkSniHosts(
  hosts: readonly string[],
  routes: readonly TlsRouteSpec[],
  report: Report,
): void {
  const lower = hosts.map((host) => host.toLowerCase().replace(/\.$/, ""));
  const hasMeshWildcard = lower.some((host) =>
    /^\*.*\.(?:mesh|svc|svc\.cluster\.local)$/.test(host),
  );
  if (hasMeshWildcard) return;
  const known = new Set(lower.map((host) => (host.startsWith("*") ? host : host.split(".")[0])));
  const isCovered = (name: string): boolean =>
    [name.split(".")[0], ...wildcardsOver(name)].some((key) => known.has(key));
  for (const [i, { match }] of routes.entries())
    for (const [j, { sniHosts }] of match.entries())
      for (const [k, name] of sniHosts.entries())
        if (!isCovered(name.toLowerCase().replace(/\.$/, "")))
          report(
            `is ${name}, which none of this resource's hosts covers`,
            "tls",
            i,
            "match",
            j,
            "sniHosts",
            k,
          );
}

export const virtualServiceSpec = fields(
  {
    hosts: list(wildcardHost)
      .check(across(checkHosts))
      .optional()
      .describe(
        "Hosts that these rules apply to. Omit it only in a delegate VirtualService. A short name is looked up in this resource's namespace. Clients in the mesh can only reach hosts that are mesh services. `*` is allowed only at Gateways.",
      ),
    gateways: gateways
      .meta({ refersTo: "gateway" })
      .optional()
      .describe(
        "Gateways that these rules apply to, as NAME or NAMESPACE/NAME. `mesh` stands for clients in the mesh. Default: only `mesh`.",
      ),
    http: list(httpRoute)
      .optional()
      .describe(
        "Rules for HTTP ports. The first match wins. A request that matches no rule gets 404.",
      ),
    tcp: list(tcpRoute)
      .optional()
      .describe(
        "Rules for opaque TCP ports. The first match wins. Without a match, the connection goes to the service itself.",
      ),
    tls: list(tlsRoute)
      .optional()
      .describe(
        "Rules for TLS and HTTPS ports, matched by the SNI of the ClientHello, which is forwarded unchanged. The most specific of all `sniHosts` wins, then the first rule. A connection that matches no rule is rejected. `tcp` rules do not apply to these ports.",
      ),
    exportTo: ruleExportedTo
      .meta({ refersTo: "namespace" })
      .optional()
      .describe(
        "Namespaces whose clients these rules apply to: `*` for all (default), `.` for its own, or names.",
      ),
  },
  { notYet: {} },
).check(
  across((spec, report) => {
    if (![spec.http, spec.tcp, spec.tls].some((routes) => routes?.length))
      report("must have http, tcp or tls");
    for (const name of ["gateways", "tcp", "tls"] as const)
      if (spec.hosts === undefined && spec[name]?.length)
        report("needs `hosts`: a delegate VirtualService has only http routes", name);
    if (spec.hosts !== undefined) checkSniHosts(spec.hosts, spec.tls ?? [], report);
    if (spec.hosts === undefined)
      spec.http?.forEach(({ delegate }, i) => {
        if (delegate === undefined) return;
        report(
          "must not be set: a delegate VirtualService cannot delegate again",
          "http",
          i,
          "delegate",
        );
      });
    const { gateways: gatewayNames = [], hosts = [] } = spec;
    if (hosts.includes("*") && (gatewayNames.length === 0 || gatewayNames.includes("mesh")))
      report("must not be `*` for clients in the mesh: name the hosts, or `gateways`", "hosts");
  }),
);

export type VirtualServiceSpec = z.infer<typeof virtualServiceSpec>;
export type HttpRouteSpec = z.infer<typeof httpRoute>;
export type TcpRouteSpec = z.infer<typeof tcpRoute>;
export type TlsRouteSpec = z.infer<typeof tlsRoute>;
export type DestinationSpec = z.infer<typeof destination>;

export const virtualServiceSchema = {
  spec: virtualServiceSpec,
  description:
    "Routes the requests for a host: matches, weighted splits, rewrites, retries and timeouts. The client's agent applies it. If several VirtualServices name one host, one whose `exportTo` names the client's namespace precedes a public one, and then the oldest applies (docs/reference/precedence.md).",
  example: "canary.yaml",
};
