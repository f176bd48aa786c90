// JSON logs, expressions, and exports by OTLP, each on both sides and for a browser's requests.
import { ISTIO_TEXT_FORMAT } from "#agent/api/telemetry/access-format.ts";
import { plainCluster } from "#test/bench/envoy.ts";
import { addressOf, LOAD_CORE, listening, runToEnd, start, until } from "#test/bench/hosts.ts";
import { metricsOf } from "#test/bench/mesh.ts";
import { typed } from "#test/differential/envoy-config.ts";
import { accessLog } from "./access-log.ts";
import { browser } from "./browser.ts";
import { serviceEntry } from "./endpoints.ts";
import { combine, type Features, resource, type Scenarios } from "./scenario.ts";

const telemetry = (spec: object) => resource("telemetry.istio.io/v1", "Telemetry", "bench", spec);
const meshConfig = (spec: object) => ({
  ...resource("ironmesh.dev/v1", "MeshConfig", "mesh", spec),
  metadata: { name: "mesh", namespace: "istio-system" },
});
const bothSides = (hop: NonNullable<Features["inbound"]>) => ({ outbound: hop, inbound: hop });

/** The operators of Istio's JSON format, which are those of its text format. */
const LABELS = Object.fromEntries(
  [...ISTIO_TEXT_FORMAT.matchAll(/%([^%]+)%/g)].map(([operator, name = ""]) => [
    name.toLowerCase().replace(/\W+/g, "_"),
    operator,
  ]),
);

/** The agents write their default JSON, which has more fields than Istio's. */
const jsonLog = (): Features =>
  combine(browser(), accessLog({ envoyFormat: { json_format: LABELS } }), {
    resources: () => [meshConfig({ accessLogEncoding: "JSON" })],
  });

/** It reads values that differ between requests, and selects all of them. */
const FILTER =
  "response.code >= 500 || request.duration > duration('5s') || request.url_path.startsWith('/api/') && !request.useragent.contains('probe')";

const TAGS = {
  request_host: "request.host",
  api: "request.url_path.startsWith('/api/v1/kind1') ? 'first' : 'other'",
  language: "request.headers['accept-language']",
};

/** Envoy lacks Istio's stats filter, so its stats logger counts the requests under the same tags. */
function metricTags(): Features {
  const entries = Object.entries(TAGS);
  const tagOverrides = Object.fromEntries(entries.map(([name, value]) => [name, { value }]));
  const overrides = [{ match: { metric: "REQUEST_COUNT" }, tagOverrides }];
  const tags = entries.map(([name, value]) => ({ name, value_format: `%CEL(${value})%` }));
  const logger = typed("access_loggers.stats.v3.Config", {
    stat_prefix: "istio",
    counters: [{ stat: { name: "requests_total", tags }, value_fixed: 1 }],
  });
  return combine(browser(), {
    resources: () => [telemetry({ metrics: [{ providers: [{ name: "prometheus" }], overrides }] })],
    ...bothSides({ connectionManager: { access_log: [logger] } }),
    async verify({ name, host }) {
      if (host !== undefined && !(await metricsOf(host)).includes('api="first"'))
        throw new Error(`${name} has no series with the tags`);
    },
  });
}

const AGENTS_PORT = 4328;
const ENVOYS_PORT = 4329;
/** Each span and log record has the user agent once. A GET returns the count of its port. */
const COLLECTOR = `
for (const port of [${AGENTS_PORT}, ${ENVOYS_PORT}]) {
  let count = 0;
  Bun.serve({ port, async fetch(request) {
    const body = Buffer.from(await request.arrayBuffer());
    for (let at = 0; (at = body.indexOf("Mozilla/", at) + 1) > 0; ) count++;
    return new Response(request.method === "GET" ? String(count) : "");
  } });
}`;
const PROVIDER = { service: "collector.bench", port: AGENTS_PORT, http: {} };
const providers = [{ name: "collector" }];

const httpService = (signal: string) => ({
  http_uri: { uri: `http://collector.bench/v1/${signal}`, cluster: "collector", timeout: "10s" },
});

/** The collector runs on the server's host, and must receive two items for each request. */
function exported(provider: object, spec: object, connectionManager: object): Features {
  const collectorHosts = new Map<string, string>();
  const clusters = [plainCluster("collector", [addressOf("b")], ENVOYS_PORT)];
  return combine(browser(), {
    async prepare({ site }, stack) {
      collectorHosts.set(site.a, site.b);
      stack.use(start(site.b, [process.execPath, "-e", COLLECTOR], { core: LOAD_CORE }));
      await listening(site.b, ENVOYS_PORT);
    },
    resources: (site) => [
      serviceEntry("collector", [addressOf(site.b)], AGENTS_PORT),
      meshConfig({ extensionProviders: [{ name: "collector", ...provider }] }),
      telemetry(spec),
    ],
    ...bothSides({ clusters, connectionManager }),
    async verify({ name, host = "a" }, _, sent) {
      const curl = ["curl", "-sS", `127.0.0.1:${name === "envoy" ? ENVOYS_PORT : AGENTS_PORT}`];
      const count = () =>
        Number(runToEnd(collectorHosts.get(host) ?? "", curl, { core: LOAD_CORE }));
      await until(`${2 * sent} items from ${name}`, () => count() >= 2 * sent);
    },
  });
}

function otlpLog(): Features {
  const labels = {
    method: "%REQ(:METHOD)%",
    path: "%REQ(:PATH)%",
    status: "%RESPONSE_CODE%",
    cluster: "%UPSTREAM_CLUSTER%",
  };
  const values = Object.entries(labels).map(([key, text]) => ({
    key,
    value: { string_value: text },
  }));
  const logger = typed("access_loggers.open_telemetry.v3.OpenTelemetryAccessLogConfig", {
    http_service: httpService("logs"),
    buffer_size_bytes: 262_144, // the size of the agents' batches
    body: { string_value: ISTIO_TEXT_FORMAT },
    attributes: { values },
  });
  const provider = { envoyOtelAls: { ...PROVIDER, logFormat: { labels } } };
  return exported(provider, { accessLogging: [{ providers }] }, { access_log: [logger] });
}

function traces(): Features {
  const typed_config = {
    "@type": "type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig",
    http_service: httpService("traces"),
  };
  const tracing = { provider: { name: "envoy.tracers.opentelemetry", typed_config } };
  const spec = { tracing: [{ providers, randomSamplingPercentage: 100 }] };
  // By default, Envoy sends a request for every 5 spans.
  const runtime = {
    "tracing.opentelemetry.min_flush_spans": 400,
    "tracing.opentelemetry.flush_interval_ms": 1_000,
  };
  return combine(exported({ opentelemetry: PROVIDER }, spec, { tracing }), bothSides({ runtime }));
}

const cpu = { must: 0.7 };

export const TELEMETRY_SCENARIOS: Scenarios = {
  "log-json": { title: "JSON access log", features: jsonLog, cpu },
  "log-filter": {
    title: "Access log with a CEL filter",
    features: () => combine(browser(), accessLog({ expression: FILTER })),
    cpu,
  },
  "log-otlp": { title: "Access log by OTLP", features: otlpLog, cpu },
  tags: { title: "Three metric tags from CEL", features: metricTags, cpu },
  traces: { title: "Traces of all requests", features: traces, cpu },
};
