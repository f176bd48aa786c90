// Warns about VirtualService settings that are valid but probably unintended.
import type { HeaderOperationsSpec } from "#agent/api/schema/http-fields.ts";
import { RETRY_NEVER } from "#agent/api/schema/policy-values.ts";
import { isAddress } from "#agent/api/schema/schema-parts.ts";
import type { HttpMatchSpec } from "./http-match.ts";
import { type Warning, warningIf } from "./policy-warnings.ts";
import type { HttpRouteSpec, VirtualServiceSpec } from "./virtual-service.ts";

export const routeWarnings = ({ http = [], tcp = [], tls = [] }: VirtualServiceSpec): Warning[] => [
  ...unreachableRoutes("http", http),
  ...unreachableRoutes("tcp", tcp),
  ...tls.flatMap(({ match }, i) =>
    match.flatMap(({ sniHosts }, j) =>
      sniHosts.flatMap((host, k): Warning[] =>
        warningIf(isAddress(host), [
          ["spec", "tls", i, "match", j, "sniHosts", k],
          "is an IP address, which few clients send as SNI: match by destinationSubnets",
        ]),
      ),
    ),
  ),
  ...http.flatMap(unusedForwardingFields),
  ...http.flatMap(({ retries }, i) =>
    RETRY_NEVER.filter((word) => retries?.retryOn?.includes(word)).map(
      (word): Warning => [
        ["spec", "http", i, "retries", "retryOn"],
        `has \`${word}\`, which never triggers a retry, as in Istio`,
      ],
    ),
  ),
  ...http.flatMap(({ match = [] }, i) =>
    match.flatMap((one, j) => ignoredSourceMatches(one, ["spec", "http", i, "match", j])),
  ),
  ...[http, tcp].flatMap((routes, kind) =>
    routes.flatMap(({ route = [] }, i): Warning[] =>
      warningIf(route.length === 1 && route[0]?.weight === 0, [
        ["spec", kind === 0 ? "http" : "tcp", i, "route", 0, "weight"],
        "is not used: the only destination gets everything",
      ]),
    ),
  ),
  ...http.flatMap(({ headers, route = [] }, i) => [
    ...clientCertHeaderEdits(headers, ["spec", "http", i, "headers"]),
    ...route.flatMap((one, j) =>
      clientCertHeaderEdits(one.headers, ["spec", "http", i, "route", j, "headers"]),
    ),
  ]),
  ...tcp.flatMap(({ match = [] }, i) =>
    match.flatMap(({ sourceSubnet }, j): Warning[] =>
      warningIf(sourceSubnet !== undefined, [
        ["spec", "tcp", i, "match", j, "sourceSubnet"],
        "is ignored, as in Istio: match clients by sourceLabels or sourceNamespace",
      ]),
    ),
  ),
  ...http.flatMap(({ corsPolicy = {} }, i): Warning[] => {
    const { allowOrigin, allowOrigins = allowOrigin?.map((exact) => ({ exact })) } = corsPolicy;
    const isForAll = allowOrigins?.some(({ exact }) => exact === "*") === true;
    const path = ["spec", "http", i, "corsPolicy", "allowCredentials"];
    return warningIf(isForAll && corsPolicy.allowCredentials === true, [
      path,
      "lets pages of every origin send requests with their visitors' credentials: list the origins",
    ]);
  }),
];

function clientCertHeaderEdits(
  headers: HeaderOperationsSpec | undefined,
  path: readonly (string | number)[],
): Warning[] {
  const { set = {}, add = {} } = headers?.request ?? {};
  return Object.entries({ set, add }).flatMap(([where, edits]) =>
    Object.keys(edits)
      .filter((name) => name.toLowerCase() === "x-forwarded-client-cert")
      .map(
        (name): Warning => [
          [...path, "request", where, name],
          "is ignored: this header identifies the client to the app, so only agents set it",
        ],
      ),
  );
}

/** Warns about forwarding settings on a route that responds locally. */
function unusedForwardingFields(route: HttpRouteSpec, i: number): Warning[] {
  if ((route.route ?? route.delegate) !== undefined) return [];
  const { headers: { request, response } = {}, timeout, retries, mirror, mirrors } = route;
  const unused: readonly (readonly [value: unknown, ...path: string[]])[] = [
    [timeout, "timeout"],
    [retries, "retries"],
    [mirror, "mirror"],
    [mirrors, "mirrors"],
    [request, "headers", "request"],
    [response?.remove, "headers", "response", "remove"],
  ];
  return unused.flatMap(([value, ...path]): Warning[] =>
    value === undefined
      ? []
      : [[["spec", "http", i, ...path], "is not used: this route forwards no request"]],
  );
}

function unreachableRoutes(
  name: string,
  routes: readonly { match?: unknown[] | undefined }[],
): Warning[] {
  const catchAll = routes.findIndex((route) => (route.match ?? []).length === 0);
  return routes.flatMap((_, i) =>
    catchAll >= 0 && i > catchAll
      ? [[["spec", name, i], `is never used: rule ${catchAll} before it matches everything`]]
      : [],
  );
}

/**
 * As in Istio, source conditions are ignored when `gateways` is set. The author may expect both to
 * apply.
 */
const ignoredSourceMatches = (
  { gateways = [], ...match }: HttpMatchSpec,
  path: readonly (string | number)[],
): Warning[] =>
  (["sourceLabels", "sourceNamespace"] as const).flatMap((name) =>
    warningIf(gateways.length > 0 && match[name] !== undefined, [
      [...path, name],
      "is not used together with `gateways`: remove `gateways` to match clients by it",
    ]),
  );
