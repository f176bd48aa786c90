// The commands that run the real envoyproxy/ratelimit and Redis, and Envoy's configuration for them.
import { execFileSync } from "node:child_process";
import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { machine } from "node:os";

export const RLS_PORT = 8581;
export const REDIS_PORT = 8579;
/** Responds with 200 once the service is ready. */
export const RLS_HEALTH_URL = "http://127.0.0.1:8580/healthcheck";
const TYPES = "type.googleapis.com/envoy.extensions";

const installed = (name: string): string =>
  execFileSync("bash", [`test/peers/${name}`], { encoding: "utf8" }).trim();

/**
 * Prepares `directory`, and returns the commands of Redis and of the service. Run both as root in
 * one network namespace. Each of `domains` is one configuration file of the service.
 */
export function rlsCommands(
  directory: string,
  domains: readonly object[],
  env: readonly string[] = [],
): string[][] {
  mkdirSync(`${directory}/limits/config`, { recursive: true });
  for (const [i, domain] of domains.entries())
    writeFileSync(`${directory}/limits/config/${i}.yaml`, JSON.stringify(domain));
  const packages = installed("debian");
  for (const name of readdirSync(packages).filter((one) =>
    /^(?:redis|lib(?:jemalloc|lzf|atomic))/.test(one),
  ))
    execFileSync("dpkg", ["-x", `${packages}/${name}`, directory]);
  const libraries = `LD_LIBRARY_PATH=${directory}/usr/lib/${machine()}-linux-gnu`;
  const settings = `RUNTIME_ROOT=${directory} RUNTIME_SUBDIRECTORY=limits RUNTIME_WATCH_ROOT=false USE_STATSD=false LOG_LEVEL=error REDIS_SOCKET_TYPE=tcp REDIS_URL=127.0.0.1:${REDIS_PORT} PORT=8580 GRPC_PORT=${RLS_PORT} DEBUG_PORT=8582`;
  // The service exits if Redis does not listen yet.
  const afterRedis = `until : </dev/tcp/127.0.0.1/${REDIS_PORT}; do sleep 0.1; done 2>/dev/null; exec "$0"`;
  return [
    [
      "env",
      libraries,
      `${directory}/usr/bin/redis-server`,
      "--port",
      `${REDIS_PORT}`,
      "--save",
      "",
    ],
    ["env", ...settings.split(" "), ...env, "bash", "-c", afterRedis, installed("ratelimit")],
  ];
}

/** Envoy's HTTP filter. Each of `actions` yields one descriptor. It fails closed. */
export const envoyRlsFilter = (
  domain: string,
  actions: readonly (readonly object[])[],
  more: object = {},
) => ({
  name: "ratelimit",
  typed_config: {
    "@type": `${TYPES}.filters.http.ratelimit.v3.RateLimit`,
    domain,
    timeout: "5s",
    failure_mode_deny: true,
    rate_limits: actions.map((one) => ({ actions: one })),
    rate_limit_service: {
      transport_api_version: "V3",
      grpc_service: { envoy_grpc: { cluster_name: "rls" } },
    },
    ...more,
  },
});

/** The cluster that envoyRlsFilter() names. */
export const envoyRlsCluster = (address: string) => ({
  name: "rls",
  load_assignment: {
    cluster_name: "rls",
    endpoints: [
      {
        lb_endpoints: [
          { endpoint: { address: { socket_address: { address, port_value: RLS_PORT } } } },
        ],
      },
    ],
  },
  typed_extension_protocol_options: {
    "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
      "@type": `${TYPES}.upstreams.http.v3.HttpProtocolOptions`,
      explicit_http_config: { http2_protocol_options: {} },
    },
  },
});
