// Schema of ironmesh.dev/v1 MeshConfig, the mesh-wide settings. The fields are those of Istio's
// MeshConfig, which Istio stores in a ConfigMap or an IstioOperator.
// https://istio.io/latest/docs/reference/config/istio.mesh.v1alpha1/

import * as z from "zod";
import { REGISTRY } from "#agent/api/extensions/module-source.ts";
import { tcpKeepalive } from "#agent/api/networking/destination-rule.ts";
import { parseDuration } from "#agent/api/schema/duration.ts";
import { headerFormat } from "#agent/api/schema/header-text.ts";
import { requestPath } from "#agent/api/schema/http-fields.ts";
import {
  across,
  choice,
  duration,
  fields,
  list,
  nonEmpty,
  nonEmptyList,
  type Report,
  uniqueNames,
} from "#agent/api/schema/schema-parts.ts";
import { isStageDuration, STAGE_RANGE } from "#agent/api/staging/staged-change.ts";
import { auditSettings } from "#agent/api/telemetry/audit-sinks.ts";
import { logProviders, meshLogFields } from "#agent/api/telemetry/log-providers.ts";
import { meshFormat } from "#agent/api/telemetry/log-settings.ts";
import { openTelemetryProvider } from "#agent/api/telemetry/otlp-provider.ts";
import { HIDDEN_REASON, HIDDEN_VALUE } from "#agent/api/telemetry/provider-headers.ts";
import { providerService } from "#agent/api/telemetry/provider-service.ts";
import { rateLimitProvider } from "./external-rate-limit.ts";
import { pluginLimits } from "./plugin-limits.ts";

/** Case-insensitive header name patterns, in AuthorizationPolicy's pattern syntax. */
const headerNames = nonEmptyList(
  z
    .string()
    .regex(/^(?:\*?[!#$%&'+\-.^_`|~0-9A-Za-z]{1,256}|[!#$%&'+\-.^_`|~0-9A-Za-z]{1,256}\*|\*)$/, {
      error: "must be the name of a header, `prefix*` or `*suffix`",
    }),
);

export const CHECK_BODY_BYTES_MAX = 1_048_576;

/** Fields shared by the gRPC and HTTP ext_authz providers. */
const extAuthzFields = {
  ...providerService("authority"),
  timeout: duration
    .optional()
    .describe(
      "Timeout of the authorization check, after which the provider counts as failed. Default 10s. Istio's default of 600s would block every client for ten minutes when the provider is down.",
    ),
  failOpen: z
    .boolean()
    .optional()
    .describe("Allows requests while the provider fails. Default false: they are denied."),
  statusOnError: z
    .string()
    .regex(/^[45][0-9][0-9]$/, { error: 'must be a status from 400 to 599 as text, such as "503"' })
    .optional()
    .describe("Status returned to clients while the provider fails. Default 403."),
  includeRequestBodyInCheck: fields({
    maxRequestBytes: z
      .int()
      .min(1)
      .max(CHECK_BODY_BYTES_MAX)
      .describe("Maximum number of body bytes that the agent buffers in memory. At most 1 MiB."),
    allowPartialMessage: z
      .boolean()
      .optional()
      .describe(
        "Sends only the beginning of a longer body to the provider. Default false: the client gets 413, even with `failOpen`.",
      ),
    packAsBytes: z
      .boolean()
      .optional()
      .describe(
        "gRPC only: sends the body as `raw_body`, for binary content. Default false: it is sent as `body`.",
      ),
  })
    .optional()
    .describe("Includes the request body in the check. Default: no body is sent."),
};

const NO_CACHE = { clearRouteCache: "remove it; routes always see the changed headers" };
const BY_OTLP = "write `opentelemetry`, with a collector that forwards to it";

const extensionProvider = fields(
  {
    name: nonEmpty.describe(
      "The name by which an AuthorizationPolicy, a RateLimit or a Telemetry refers to it.",
    ),
    envoyExtAuthzGrpc: fields(extAuthzFields, { notYet: NO_CACHE })
      .optional()
      .describe(
        "An external authorization provider that implements Envoy's gRPC ext_authz API, such as Open Policy Agent. Its port must have the protocol GRPC or HTTP2.",
      ),
    envoyExtAuthzHttp: fields(
      {
        ...extAuthzFields,
        pathPrefix: requestPath
          .optional()
          .describe("Prefix added to the path of the check request."),
        includeRequestHeadersInCheck: headerNames
          .optional()
          .describe(
            "Request headers to send to the provider: exact, `prefix*` or `*suffix`. Host, method, path and `authorization` are always sent. Default: no others.",
          ),
        includeAdditionalHeadersInCheck: z
          .record(z.string(), headerFormat("check"))
          .check(across(addedHeaders))
          .optional()
          .describe(
            "Headers to add to the check request. They replace the client's. A value can contain the request operators of a VirtualService's `headers`, such as `%REQ(:authority)%`; write `%%` for a percent sign. A header whose operators give an empty value is omitted. Users who can write to the provider's namespace can read them.",
          ),
        headersToUpstreamOnAllow: headerNames
          .optional()
          .describe(
            "Headers of the provider's response to forward to the app when the request is allowed. They replace the client's.",
          ),
        headersToDownstreamOnAllow: headerNames
          .optional()
          .describe(
            "Headers of the provider's response to add to the app's response when the request is allowed.",
          ),
        headersToDownstreamOnDeny: headerNames
          .optional()
          .describe(
            "Headers of the provider's response to return to the client when the request is denied. `www-authenticate` and `location` are always returned. Default: all.",
          ),
      },
      { notYet: { ...NO_CACHE, includeHeadersInCheck: "write includeRequestHeadersInCheck" } },
    )
      .optional()
      .describe(
        "An external authorization provider that receives an HTTP request like the client's. 200 allows, 5xx counts as a failure, and any other response is returned to the client.",
      ),
    envoyRateLimit: rateLimitProvider
      .optional()
      .describe(
        "Not in Istio. A service with Envoy's rate limit API, for a RateLimit's `external`. Its port must have the protocol GRPC or HTTP2.",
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
      opencensus: BY_OTLP,
      sds: "store certificates with `meshctl resource secret create`",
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

function addedHeaders(headers: Record<string, string>, report: Report): void {
  for (const [name, value] of Object.entries(headers)) {
    if (!/^[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,256}$/.test(name))
      report("is not the name of a header", name);
    if (!/^[\x20-\x7e]{0,4096}$/.test(value)) report("must be printable ASCII", name);
    if (value === HIDDEN_VALUE) report(HIDDEN_REASON, name);
  }
}

/** Gives several unsupported fields one alternative. */
const instead = (advice: string, names: string): Record<string, string> =>
  Object.fromEntries(names.split(/\s+/).map((name) => [name, advice]));

export const meshConfigSpec = fields(
  {
    outboundTrafficPolicy: fields(
      {
        // Required, because in Istio `{}` means REGISTRY_ONLY while an absent field means ALLOW_ANY.
        mode: choice(["ALLOW_ANY", "REGISTRY_ONLY"], {
          ALLOW_ANY_DYNAMIC_DNS: "write a ServiceEntry with `resolution: DYNAMIC_DNS`",
        }).describe(
          "ALLOW_ANY: requests to hosts unknown to the mesh pass through unchanged. REGISTRY_ONLY: they are denied, on agents with `--mode all`.",
        ),
      },
      { notYet: { tls: "write `tls` into a DestinationRule for a ServiceEntry" } },
    )
      .optional()
      .describe(
        "Handling of traffic to destinations that are not mesh services. Default: the config server's `--outbound-policy`.",
      ),
    tcpKeepalive: tcpKeepalive
      .optional()
      .describe(
        "TCP keepalive for the connections that agents open and accept. A silent peer is dropped after `time` + `interval` * `probes`, by default 15 minutes. A DestinationRule overrides single fields.",
      ),
    pathNormalization: fields({
      normalization: z
        .enum(["DEFAULT", "NONE", "BASE", "MERGE_SLASHES", "DECODE_AND_MERGE_SLASHES", "STRICT"])
        .describe(
          "DEFAULT: BASE where a rule, route, plug-in or authorizer reads the path, and NONE elsewhere. Each other level includes the previous one. NONE: no normalisation. BASE: resolves dot segments, also those with parameters (`..;v=1`), turns backslashes into slashes, and decodes letters and digits. MERGE_SLASHES: turns `//` into `/`. DECODE_AND_MERGE_SLASHES: also turns `%2F` into `/`. STRICT (not in Istio): rejects paths with `;`, `%3B` or double encoding with 400, and policies treat `/admin/` as `/admin`.",
        ),
    })
      .optional()
      .describe(
        "How request paths are normalised before policies and routes match them. Apps receive the normalised path. At every level, policies also check the other ways in which an app may read it.",
      ),
    extensionProviders: nonEmptyList(extensionProvider)
      .max(64)
      .check(uniqueNames)
      .optional()
      .describe(
        "External authorization providers for CUSTOM AuthorizationPolicies, rate limit services, and telemetry receivers.",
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
    jwtIssuer: z
      .string()
      .max(255)
      .refine(
        (text) => /^https:\/\/[^\s?#@]*[^\s?#@/]$/.test(text) && URL.canParse(text),
        "must be an https URL without a user, a query or a trailing slash",
      )
      .optional()
      .describe(
        "Not in Istio. The `iss` claim of JWT-SVIDs, and the URL at which verifiers find the OpenID discovery document. After a change, each verifier needs the new URL. Default: no claim and no document.",
      ),
    staging: fields({
      stageDuration: duration
        .refine((text) => {
          const parsed = parseDuration(text);
          return !parsed.ok || isStageDuration(parsed.value);
        }, STAGE_RANGE)
        .optional()
        .describe(
          "Duration of each of the three stages, from 2s to 10m. Longer stages detect smaller harm, and delay other staged changes. Default: 4s.",
        ),
    })
      .optional()
      .describe(
        "Not in Istio. Settings of [staged changes](../tasks/safe-changes.md#apply-a-change).",
      ),
    defaultImageRegistry: z
      .string()
      .regex(REGISTRY, { error: "must be HOST or HOST:PORT, such as registry.example.com" })
      .optional()
      .describe(
        "Not in Istio, which uses Docker Hub. The registry of Wasm images whose URL names none. A change leaves pinned modules in place. Default: `apply` rejects such a URL.",
      ),
    pluginLimits: pluginLimits
      .optional()
      .describe(
        "Not in Istio. The [limits of plug-ins](plugins.md#limits) on each data thread. A change restarts the plug-ins that it affects.",
      ),
    audit: auditSettings
      .optional()
      .describe(
        "Not in Istio. Exports [audit records](../tasks/audit.md). Default: each agent and server writes them to audit-default.jsonl in its log directory.",
      ),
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
      meshMTLS: "remove it; agents always use TLS 1.3, with fixed cipher suites and curves",
      tlsDefaults:
        "write cipherSuites and minProtocolVersion into each Gateway; the curves are fixed",
      ...instead(
        "set it in each DestinationRule, VirtualService, ServiceEntry or Sidecar",
        `defaultTrafficPolicy localityLbSetting zoneAwareLbSetting h2UpgradePolicy enableAutoMtls
        verifyCertificateAtClient defaultHttpRetryPolicy defaultServiceExportTo inboundTrafficPolicy
        defaultVirtualServiceExportTo defaultDestinationRuleExportTo serviceEntryVisibility`,
      ),
      ...instead(
        "remove it; it configures istiod or Envoy, and the mesh runs neither",
        `ca caCertificates certificates certSignerNamespaceMap configSources discoverySelectors
        serviceSettings serviceScopeConfigs ingressClass ingressService ingressControllerMode
        ingressSelector proxyListenPort proxyInboundListenPort proxyHttpPort hboneIdleTimeout
        protocolDetectionTimeout dnsRefreshRate inboundClusterStatName outboundClusterStatName
        enablePrometheusMerge enableEnvoyAccessLogService disableEnvoyListenerLog
        defaultInboundHttpRetryPolicy`,
      ),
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

export const meshConfigSchema = {
  spec: meshConfigSpec,
  description:
    "Holds the mesh-wide settings. A mesh has one: `metadata: { name: mesh, namespace: istio-system }`. Its fields are those of Istio's MeshConfig, which Istio stores in the ConfigMap `istio`. The annotation `ironmesh.dev/trace-url`, such as `https://jaeger.example/trace/{traceId}`, links recorded requests in the dashboard to their traces.",
  example: "mesh-config.yaml",
};
