// Long lists of routes, authorization rules and services, which the requests hit evenly.
import { metricsOf } from "#test/bench/mesh.ts";
import { BACKEND_PORT } from "#test/bench/peers.ts";
import { type Json, typed } from "#test/differential/envoy-config.ts";
import { apiPaths } from "./browser.ts";
import { expectResponse } from "./requests.ts";
import { BACKEND, type Features, resource, SERVICE, times } from "./scenario.ts";

/** The defaults that istiod gives each route. */
const ROUTE_ACTION = {
  cluster: "to",
  timeout: "0s",
  max_grpc_timeout: "0s",
  retry_policy: {
    num_retries: 2,
    retry_on: "connect-failure,refused-stream,unavailable,cancelled,retriable-status-codes",
    host_selection_retry_max_attempts: 5,
    retry_host_predicate: [typed("retry.host.previous_hosts.v3.PreviousHostsPredicate")],
  },
};

/** A VirtualService of the backend, and the same routes for Envoy. Each gets the backend as its destination. */
export function virtualService(rules: readonly Json[], envoyRoutes: readonly Json[]): Features {
  const http = rules.map((rule) => ({ ...rule, route: [{ destination: { host: SERVICE } }] }));
  const routes = envoyRoutes.map(({ route, ...rest }) => ({
    match: { prefix: "/" },
    ...rest,
    route: { ...ROUTE_ACTION, ...route },
  }));
  return {
    resources: () => virtualServices(http),
    outbound: { virtualHosts: [{ name: "all", domains: ["*"], routes }] },
  };
}

/** The regexes of more routes could exceed the limit of one resource. */
const ROUTES_PER_RESOURCE = 500;

function virtualServices(http: readonly Json[]): object[] {
  const named = (name: string, spec: object) =>
    resource("networking.istio.io/v1", "VirtualService", name, spec);
  if (http.length <= ROUTES_PER_RESOURCE) return [named("api", { hosts: [SERVICE], http })];
  const names = times(Math.ceil(http.length / ROUTES_PER_RESOURCE), (i) => `api-${i}`);
  return [
    named("api", { hosts: [SERVICE], http: names.map((name) => ({ delegate: { name } })) }),
    ...names.map((name, i) =>
      named(name, { http: http.slice(i * ROUTES_PER_RESOURCE, (i + 1) * ROUTES_PER_RESOURCE) }),
    ),
  ];
}

const kindRegex = (kind: number): string => `/api/v[0-9]+/kind${kind}/[^/]+/items`;

export const regexRoutes = (count: number): Features => ({
  ...virtualService(
    times(count, (i) => ({ match: [{ uri: { regex: kindRegex(i) } }] })),
    times(count, (i) => ({ match: { safe_regex: { regex: kindRegex(i) } } })),
  ),
  requests: { paths: apiPaths(count) },
  verify: (contender, requests) =>
    expectResponse(contender, { ...requests, paths: ["/api/vx/kind1/a/items"] }, /^\S+ 404/),
});

/** Routes that differ only in the value of a header. */
export const tenantRoutes = (count: number): Features => ({
  ...virtualService(
    times(count, (i) => ({
      match: [{ uri: { prefix: "/api/" }, headers: { "x-tenant": { exact: `tenant-${i}` } } }],
    })),
    times(count, (i) => ({
      match: {
        prefix: "/api/",
        headers: [{ name: "x-tenant", string_match: { exact: `tenant-${i}` } }],
      },
    })),
  ),
  requests: { paths: apiPaths(count), headers: { "X-Tenant": times(count, (i) => `tenant-${i}`) } },
  verify: (contender, requests) =>
    expectResponse(contender, { ...requests, headers: {} }, /^\S+ 404/),
});

/** Istio allows 512 rules in a policy. */
const RULES_PER_POLICY = 500;

export function allowRules(count: number): Features {
  const rules = times(count, (i) => ({
    to: [{ operation: { methods: ["GET"], paths: [`/api/{*}/kind${i}/{*}/items`] } }],
  }));
  const specs = times(Math.ceil(count / RULES_PER_POLICY), (i) => ({
    selector: BACKEND,
    rules: rules.slice(i * RULES_PER_POLICY, (i + 1) * RULES_PER_POLICY),
  }));
  const policies = times(count, (i) => {
    const template = { path_template: `/api/*/kind${i}/*/items` };
    const conditions = [
      { header: { name: ":method", string_match: { exact: "GET" } } },
      { uri_template: typed("path.match.uri_template.v3.UriTemplateMatchConfig", template) },
    ];
    return { permissions: [{ and_rules: { rules: conditions } }], principals: [{ any: true }] };
  });
  const rbac = { rules: { policies: Object.fromEntries(policies.entries()) } };
  return {
    resources: () =>
      specs.map((spec, i) =>
        resource("security.istio.io/v1", "AuthorizationPolicy", `api-${i}`, spec),
      ),
    inbound: { filters: [typed("filters.http.rbac.v3.RBAC", rbac)] },
    requests: { paths: apiPaths(count) },
    verify: (contender, requests) =>
      expectResponse(contender, { ...requests, method: "DELETE" }, /^\S+ 403/),
  };
}

/** Each service has its own cluster, which the Host header selects at a local listener. */
export function manyServices(count: number): Features {
  const hosts = times(count, (i) => `service${i}.bench`);
  const port = { number: BACKEND_PORT, name: "http", protocol: "HTTP" };
  const egress = { bind: "127.0.0.1", port, captureMode: "NONE", hosts: ["*/*"] };
  const virtualHosts = hosts.map((name) => ({
    name,
    domains: [name],
    routes: [{ match: { prefix: "/" }, route: { cluster: name, timeout: "0s" } }],
  }));
  return {
    listener: () => ({ address: egress.bind }),
    resources: () => [
      resource("networking.istio.io/v1", "Sidecar", "client", {
        workloadSelector: { labels: { app: "client" } },
        egress: [egress],
      }),
      ...hosts.map((host, i) =>
        resource("networking.istio.io/v1", "ServiceEntry", `service${i}`, {
          hosts: [host],
          location: "MESH_INTERNAL",
          resolution: "STATIC",
          ports: [port],
          workloadSelector: { labels: BACKEND.matchLabels },
        }),
      ),
    ],
    outbound: { virtualHosts, upstreams: hosts.map((name) => ({ name })) },
    requests: { headers: { Host: hosts } },
    async verify({ name, host }) {
      if (host === undefined) return; // Envoy has no route but these.
      const metrics = await metricsOf(host);
      const unused = hosts.find((service) => !metrics.includes(`"${service}"`));
      if (unused !== undefined) throw new Error(`${name} sent no request to ${unused}`);
    },
  };
}
