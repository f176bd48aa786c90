// Long lists of routes and authorization rules, which the requests hit evenly.
import { typed } from "#test/differential/envoy-config.ts";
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

export function regexRoutes(count: number): Features {
  const regexes = times(count, (i) => `/api/v[0-9]+/kind${i}/[^/]+/items`);
  const route = [{ destination: { host: SERVICE } }];
  const http = regexes.map((regex) => ({ match: [{ uri: { regex } }], route }));
  const routes = regexes.map((regex) => ({
    match: { safe_regex: { regex } },
    route: ROUTE_ACTION,
  }));
  return {
    resources: () => [
      resource("networking.istio.io/v1", "VirtualService", "api", { hosts: [SERVICE], http }),
    ],
    outbound: { virtualHosts: [{ name: "all", domains: ["*"], routes }] },
    requests: { paths: apiPaths(count) },
    verify: (contender, requests) =>
      expectResponse(contender, { ...requests, paths: ["/api/vx/kind1/a/items"] }, /^\S+ 404/),
  };
}

export function allowRules(count: number): Features {
  const rules = times(count, (i) => ({
    to: [{ operation: { methods: ["GET"], paths: [`/api/{*}/kind${i}/{*}/items`] } }],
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
    resources: () => [
      resource("security.istio.io/v1", "AuthorizationPolicy", "api", { selector: BACKEND, rules }),
    ],
    inbound: { filters: [typed("filters.http.rbac.v3.RBAC", rbac)] },
    requests: { paths: apiPaths(count) },
    verify: (contender, requests) =>
      expectResponse(contender, { ...requests, method: "DELETE" }, /^\S+ 403/),
  };
}
