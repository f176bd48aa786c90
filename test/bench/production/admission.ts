// External authorization and keyed rate limits, at the server's proxy.
import { ProtobufWriter } from "#agent/protocol/protobuf/writer.ts";
import { HTTP2_UPSTREAM, plainCluster } from "#test/bench/envoy.ts";
import { LOAD_CORE, listening, start } from "#test/bench/hosts.ts";
import { PEER_BACKEND_PORT } from "#test/bench/peers.ts";
import { program } from "#test/bench/programs.ts";
import { typed } from "#test/differential/envoy-config.ts";
import { browser } from "./browser.ts";
import { serviceEntry } from "./endpoints.ts";
import { expectResponse } from "./requests.ts";
import { BACKEND, combine, type Features, resource, times } from "./scenario.ts";

const GRPC_PORT = 9191;
const timeout = "5s";
const exactly = (exact: string) => ({ patterns: [{ exact }] });

const PROVIDERS = {
  GRPC: {
    port: GRPC_PORT,
    field: "envoyExtAuthzGrpc",
    settings: {},
    cluster: HTTP2_UPSTREAM,
    filter: { grpc_service: { envoy_grpc: { cluster_name: "authz" }, timeout } },
  },
  HTTP: {
    port: PEER_BACKEND_PORT,
    field: "envoyExtAuthzHttp",
    settings: {
      pathPrefix: "/authz",
      includeRequestHeadersInCheck: ["cookie"],
      headersToUpstreamOnAllow: ["x-user"],
    },
    cluster: {},
    filter: {
      allowed_headers: exactly("cookie"),
      http_service: {
        server_uri: { uri: "http://authz.bench", cluster: "authz", timeout },
        path_prefix: "/authz",
        authorization_response: { allowed_upstream_headers: exactly("x-user") },
      },
    },
  },
};

/** A CheckResponse with `ok_response.headers.header`, in hexadecimal. */
function allowingResponse(): string {
  const writer = new ProtobufWriter();
  writer.close(writer.open(1));
  const nested = [3, 2, 1].map((field) => writer.open(field));
  writer.text(1, "x-user");
  writer.text(2, "alice");
  for (const message of nested.reverse()) writer.close(message);
  return Buffer.from(writer.written).toString("hex");
}

/** The provider runs on the server's host. It allows each request, and adds the header x-user. */
export function extAuthz(protocol: keyof typeof PROVIDERS): Features {
  const { port, field, settings, cluster, filter } = PROVIDERS[protocol];
  const provider = {
    name: "authz",
    [field]: { service: "authz.bench", port, timeout, ...settings },
  };
  return combine(browser(), {
    async prepare({ site }, stack) {
      if (protocol === "HTTP") return;
      const options = { core: LOAD_CORE, env: { MESSAGE_HEX: allowingResponse() } };
      stack.use(start(site.b, program("grpc-server", `${port}`), options));
      await listening(site.b, port);
    },
    resources: () => [
      serviceEntry("authz", ["127.0.0.1"], port, protocol),
      {
        ...resource("ironmesh.dev/v1", "MeshConfig", "mesh", { extensionProviders: [provider] }),
        metadata: { name: "mesh", namespace: "istio-system" },
      },
      resource("security.istio.io/v1", "AuthorizationPolicy", "authz", {
        selector: BACKEND,
        action: "CUSTOM",
        provider: { name: "authz" },
        rules: [{}],
      }),
    ],
    inbound: {
      filters: [typed("filters.http.ext_authz.v3.ExtAuthz", filter)],
      clusters: [{ ...plainCluster("authz", ["127.0.0.1"], port), ...cluster }],
    },
    verify: (contender, requests) =>
      expectResponse(contender, { ...requests, paths: ["/echo"] }, /user=\w/),
  });
}

const PER_MINUTE = 200;

export function keyedLimit(keys: number): Features {
  const header = "x-api-key";
  const always = { default_value: { numerator: 100 } };
  const bucket = { max_tokens: PER_MINUTE, tokens_per_fill: PER_MINUTE, fill_interval: "60s" };
  const filter = typed("filters.http.local_ratelimit.v3.LocalRateLimit", {
    stat_prefix: "limit",
    filter_enabled: always,
    filter_enforced: always,
    token_bucket: bucket,
    always_consume_default_token_bucket: false,
    rate_limits: [
      { actions: [{ request_headers: { header_name: header, descriptor_key: "key" } }] },
    ],
    descriptors: [{ entries: [{ key: "key" }], token_bucket: bucket }],
    max_dynamic_descriptors: 2 * keys,
  });
  const limits = [{ name: "keys", by: { header }, requests: PER_MINUTE, per: "1m" }];
  return combine(browser(), {
    resources: () => [
      resource("ironmesh.dev/v1", "RateLimit", "keys", { selector: BACKEND, limits }),
    ],
    inbound: { filters: [filter] },
    requests: { headers: { [header]: times(keys, (i) => Bun.MD5.hash(`${i}`, "hex")) } },
    // curl sends one request for each number of the range.
    verify: (contender, requests) =>
      expectResponse(contender, { ...requests, paths: [`/[1-${2 * PER_MINUTE}]`] }, /^\S+ 429/m),
  });
}
