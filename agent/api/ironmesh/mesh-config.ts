// ironmesh.dev/v1 MeshConfig: what holds for the whole mesh, in the words of Istio's MeshConfig, which its users write into a ConfigMap or
// an IstioOperator. https://istio.io/latest/docs/reference/config/istio.mesh.v1alpha1/

import * as z from "zod";
import { across, duration, fields, list, nonEmpty, nonEmptyList } from "../schema/schema-parts.ts";
import { logProviders, meshFormat, meshLogFields } from "../telemetry/log-providers.ts";
import { openTelemetryProvider } from "../telemetry/otlp-provider.ts";
import { HIDDEN_REASON, HIDDEN_VALUE } from "../telemetry/provider-headers.ts";
import { providerService } from "../telemetry/provider-service.ts";

/** As AuthorizationPolicy writes patterns, of names in any case. */
const headerNames = nonEmptyList(
  z
    .string()
    .regex(/^(?:\*?[!#$%&'+\-.^_`|~0-9A-Za-z]{1,256}|[!#$%&'+\-.^_`|~0-9A-Za-z]{1,256}\*|\*)$/, {
      error: "must be the name of a header, `prefix*` or `*suffix`",
    }),
);

const BODY_BYTES_MAX = 1_048_576;

/** What both forms of an outside authority have. */
const extAuthzFields = {
  ...providerService("authority"),
  timeout: duration
    .optional()
    .describe(
      "How long a request waits for the answer; then the authority has failed. Default 10s (Istio's is 600s: a dead authority would hold every client for ten minutes).",
    ),
  failOpen: z
    .boolean()
    .optional()
    .describe("Let requests pass while the authority fails. Default false: they are refused."),
  statusOnError: z
    .string()
    .regex(/^[45][0-9][0-9]$/, { error: 'must be a status from 400 to 599 as text, such as "503"' })
    .optional()
    .describe("What clients get while the authority fails. Default 403."),
  includeRequestBodyInCheck: fields({
    maxRequestBytes: z
      .int()
      .min(1)
      .max(BODY_BYTES_MAX)
      .describe("So much of the body waits in the agent's memory. At most 1 MiB."),
    allowPartialMessage: z
      .boolean()
      .optional()
      .describe(
        "The authority sees the beginning of a longer body. Default false: the client gets 413, also where the authority fails open.",
      ),
    packAsBytes: z
      .boolean()
      .optional()
      .describe("gRPC only: as `raw_body`, for bodies that are no text. Default false: `body`."),
  })
    .optional()
    .describe("Lets the authority see the request's body. Default: it sees none."),
};

const BY_OTLP = "write `opentelemetry`, with a collector that forwards to it";

const extensionProvider = fields(
  {
    name: nonEmpty.describe(
      "The name by which an AuthorizationPolicy or a Telemetry refers to it.",
    ),
    envoyExtAuthzGrpc: fields(extAuthzFields)
      .optional()
      .describe(
        "An authority that speaks Envoy's ext_authz by gRPC, such as Open Policy Agent. Its port must be of protocol GRPC or HTTP2.",
      ),
    envoyExtAuthzHttp: fields(
      {
        ...extAuthzFields,
        pathPrefix: z
          .string()
          .regex(/^\/[\x21-\x22\x24-\x7e]{0,1024}$/, {
            error: "must begin with / and hold no blanks",
          })
          .optional()
          .describe("Stands before the request's path when the authority is asked."),
        includeRequestHeadersInCheck: headerNames
          .optional()
          .describe(
            "Headers of the request that the authority sees, beside its host, method, path and `authorization`: exact, `prefix*` or `*suffix`. Default: no others.",
          ),
        includeAdditionalHeadersInCheck: z
          .record(z.string(), z.string())
          .check(across(fixedHeaders))
          .optional()
          .describe(
            "Headers that the authority gets from the agent. They replace the client's. Writers of the authority's namespace can read them.",
          ),
        headersToUpstreamOnAllow: headerNames
          .optional()
          .describe(
            "Headers of the authority's answer that the app gets when it allows; they replace the client's.",
          ),
        headersToDownstreamOnAllow: headerNames
          .optional()
          .describe("Those that the client gets when it allows, beside the app's."),
        headersToDownstreamOnDeny: headerNames
          .optional()
          .describe(
            "Those that the client gets when it denies, beside `www-authenticate` and `location`. Default: all.",
          ),
      },
      { notYet: { includeHeadersInCheck: "write includeRequestHeadersInCheck" } },
    )
      .optional()
      .describe(
        "An authority that is asked by a request like the client's: 200 allows, 5xx is a failure, any other answer is what the client gets.",
      ),
    prometheus: fields({})
      .optional()
      .describe("The metrics port. The provider `prometheus` is built in."),
    opentelemetry: openTelemetryProvider.optional().describe("A collector that receives OTLP."),
    ...logProviders,
  },
  {
    notYet: {
      zipkin: `${BY_OTLP}; \`propagation: [B3]\` gives apps Zipkin's headers`,
      datadog: BY_OTLP,
      skywalking: BY_OTLP,
      stackdriver: BY_OTLP,
      lightstep: BY_OTLP,
      envoyHttpAls: "write `envoyOtelAls`",
      envoyTcpAls: "write `envoyOtelAls`",
    },
  },
).check(
  across(({ name: _, ...forms }, report) => {
    if (Object.keys(forms).length !== 1)
      report("must have exactly one kind of provider, such as envoyExtAuthzGrpc or opentelemetry");
  }),
);

function fixedHeaders(
  headers: Record<string, string>,
  report: (reason: string, ...path: string[]) => void,
): void {
  for (const [name, value] of Object.entries(headers)) {
    if (!/^[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,256}$/.test(name))
      report("is not the name of a header", name);
    if (!/^[\x20-\x7e]{0,4096}$/.test(value)) report("must be printable ASCII", name);
    if (value === HIDDEN_VALUE) report(HIDDEN_REASON, name);
    if (value.includes("%"))
      report("is not supported yet: `%`, which begins Envoy's operators", name);
  }
}

export const meshConfigSpec = fields(
  {
    outboundTrafficPolicy: fields({
      mode: z
        .enum(["ALLOW_ANY", "REGISTRY_ONLY"]) // required: in Istio `{}` means REGISTRY_ONLY, and no field at all ALLOW_ANY
        .describe(
          "ALLOW_ANY: requests to hosts that the mesh does not know go on as without it. REGISTRY_ONLY: they are refused.",
        ),
    })
      .optional()
      .describe(
        "What becomes of calls to others than the mesh's services. Default: as the config server was started (`--outbound-policy`).",
      ),
    pathNormalization: fields({
      normalization: z
        .enum(["DEFAULT", "NONE", "BASE", "MERGE_SLASHES", "DECODE_AND_MERGE_SLASHES", "STRICT"])
        .describe(
          "Each does more than the one before. NONE: nothing, so a DENY of `/admin` lets `/x/../admin` pass. BASE, the DEFAULT: dots are resolved, backslashes are slashes, letters and digits are decoded. MERGE_SLASHES: `//` is `/`. DECODE_AND_MERGE_SLASHES: so is `%2F`. STRICT (not of Istio): requests with `;` in their path (also as `%3B`), or with something encoded twice, are answered 400, and policies treat `/admin/` as `/admin`.",
        ),
    })
      .optional()
      .describe(
        "How the path of a request is written before policies and routes read it. Apps get it like that. Choose what your apps do themselves: what they read in another way than the policies passes these by. Default: BASE.",
      ),
    extensionProviders: nonEmptyList(extensionProvider)
      .max(64)
      .check(
        across((providers, report) => {
          const names = providers.map(({ name }) => name);
          names.forEach((name, i) => {
            if (names.indexOf(name) !== i) report(`is named twice: \`${name}\``, i, "name");
          });
        }),
      )
      .optional()
      .describe(
        "Outside authorities for AuthorizationPolicies of action CUSTOM, and receivers of telemetry.",
      ),
    defaultProviders: fields({
      metrics: list(nonEmpty)
        .max(4)
        .optional()
        .describe(
          "Providers of metrics. Default: `prometheus`. An empty list exports no traffic metrics.",
        ),
      tracing: list(nonEmpty)
        .max(1, { error: "must name one provider: let its collector forward to the others" })
        .optional()
        .describe("An `opentelemetry` provider. With it, all workloads are traced."),
      accessLogging: list(nonEmpty)
        .max(8)
        .optional()
        .describe(
          "Providers of access logs, or `envoy` for standard output. With them, all workloads are logged.",
        ),
    })
      .optional()
      .describe("Providers for workloads whose Telemetry resources name none."),
    ...meshLogFields,
  },
  {
    notYet: {
      defaultConfig:
        "write numTrustedProxies into the Workload behind the proxies, and tracing into a Telemetry",
      enableTracing: "remove it; a Telemetry or `defaultProviders.tracing` turns tracing on",
      connectTimeout: "write connectionPool.tcp.connectTimeout into a DestinationRule",
      trustDomain: "start the config server with `--trust-domain`",
      trustDomainAliases: "",
      rootNamespace: "it is istio-system",
      localityLbSetting: "",
      tcpKeepalive: "",
      meshMTLS: "",
    },
  },
).check(
  across((spec, report) => {
    const format = meshFormat(spec);
    if (!format.ok) report(format.error, "accessLogFormat");
  }),
);
export type MeshConfigSpec = z.infer<typeof meshConfigSpec>;
export type ExtensionProviderSpec = NonNullable<MeshConfigSpec["extensionProviders"]>[number];
