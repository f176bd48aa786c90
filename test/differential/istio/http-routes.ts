// Translates the `http` rules of a VirtualService into Envoy's routes.
import { any, duration, hasLabels, type Json, typed } from "./xds.ts";

export interface Sidecar {
  readonly namespace: string;
  readonly labels: Json;
}

export interface RouteContext {
  readonly sidecar: Sidecar;
  /** The listener's port. */
  readonly port: number;
  clusterOf(destination: Json): string;
  /** The `consistentHash` of the destination's DestinationRule. */
  hashOf(destination: Json): Json | undefined;
}

/** Returns one route for each match that can apply to this sidecar and port. */
export const translateRoutes = (rules: readonly Json[], context: RouteContext): Json[] =>
  rules.flatMap((rule) =>
    ((rule["match"] ?? [{}]) as Json[])
      .filter(
        (match) =>
          (match["port"] ?? context.port) === context.port && isForSidecar(match, context.sidecar),
      )
      .map((match) => translateRoute(rule, match, context)),
  );

function isForSidecar(
  { gateways, sourceLabels, sourceNamespace }: Json,
  sidecar: Sidecar,
): boolean {
  if (gateways?.length > 0) return gateways.includes("mesh");
  return (
    hasLabels(sidecar.labels, sourceLabels) &&
    (sourceNamespace ?? sidecar.namespace) === sidecar.namespace
  );
}

function translateRoute(rule: Json, match: Json, context: RouteContext): Json {
  const { name = "", redirect, directResponse, route = [], fault, corsPolicy } = rule;
  const isSingle = route.length === 1;
  const { authority, ...headers } = headerOperations(
    rule["headers"],
    isSingle ? route[0].headers : undefined,
  );
  const { status, body } = directResponse ?? {};
  return {
    name: match["name"] ? `${name}.${match["name"]}` : name,
    match: translateMatch(match),
    ...headers,
    redirect: redirect && translateRedirect(redirect, context.port),
    direct_response: directResponse && {
      status,
      body: body && { inline_string: body.string, inline_bytes: body.bytes },
    },
    route: redirect || directResponse ? undefined : translateAction(rule, authority, context),
    typed_per_filter_config: {
      "envoy.filters.http.fault": fault && translateFault(fault),
      "envoy.filters.http.cors": corsPolicy && translateCors(corsPolicy),
    },
  };
}

const stringMatch = ({ regex, ...other }: Json): Json =>
  regex === undefined ? other : { safe_regex: { regex } };
const isPresence = (match: Json): boolean =>
  Object.keys(match).length === 0 || match["regex"] === "*";
const named = (name: string, match: Json): Json =>
  isPresence(match) ? { name, present_match: true } : { name, string_match: stringMatch(match) };

function translateMatch(match: Json): Json {
  const { uri = { prefix: "/" }, headers = {}, withoutHeaders = {}, queryParams = {} } = match;
  const each = (matches: Json): Json[] =>
    Object.entries(matches).map(([name, one]) => named(name, one));
  return {
    ...(uri.exact === undefined ? stringMatch(uri) : { path: uri.exact }),
    case_sensitive: match["ignoreUriCase"] !== true,
    headers: [
      ...each(headers),
      ...each(withoutHeaders).map((one) => ({
        ...one,
        invert_match: true,
        treat_missing_header_as_empty: !one["present_match"],
      })),
      ...["method", "authority", "scheme"].flatMap((key) =>
        match[key] ? named(`:${key}`, match[key]) : [],
      ),
    ],
    query_parameters: each(queryParams),
  };
}

const isInternal = (name: string): boolean => /^(:|host$)/i.test(name);

/** Concatenates the operations of several `headers` fields. The first one that sets the authority wins. */
function headerOperations(...all: (Json | undefined)[]): Json {
  const options = (values: Json = {}, action: string): Json[] =>
    Object.keys(values)
      .filter((key) => !isInternal(key))
      .sort()
      .map((key) => ({ header: { key, value: values[key] }, append_action: action }));
  const toAdd = (side: string): Json[] =>
    all.flatMap((one) => [
      ...options(one?.[side]?.set, "OVERWRITE_IF_EXISTS_OR_ADD"),
      ...options(one?.[side]?.add, "APPEND_IF_EXISTS_OR_ADD"),
    ]);
  const toRemove = (side: string): string[] =>
    all.flatMap((one) => one?.[side]?.remove ?? []).filter((name) => !isInternal(name));
  const written = all.flatMap((one) =>
    Object.entries<string>({ ...one?.["request"]?.set, ...one?.["request"]?.add }),
  );
  return {
    authority: written.find(([name]) => /^(:authority|host)$/i.test(name))?.[1],
    request_headers_to_add: toAdd("request"),
    request_headers_to_remove: toRemove("request"),
    response_headers_to_add: toAdd("response"),
    response_headers_to_remove: toRemove("response"),
  };
}

export function translateAction(
  rule: Json,
  authority: string | undefined,
  context: RouteContext,
): Json {
  const { rewrite = {}, route, retries } = rule;
  const isSingle = route.length === 1;
  const destinations: Json[] = isSingle ? route : route.filter(({ weight }: Json) => weight > 0);
  const hashes = destinations.flatMap(({ destination }) => context.hashOf(destination) ?? []);
  const { match: regex, rewrite: substitution } = rewrite.uriRegexRewrite ?? {};
  const timeout = duration(rule["timeout"]) ?? "0s";
  const weighted = ({ destination, weight, headers }: Json): Json => {
    const { authority: own, ...operations } = headerOperations(headers);
    return {
      name: context.clusterOf(destination),
      weight,
      host_rewrite_literal: own,
      ...operations,
    };
  };
  return {
    ...(isSingle
      ? { cluster: context.clusterOf(route[0].destination) }
      : { weighted_clusters: { clusters: destinations.map(weighted) } }),
    timeout,
    max_grpc_timeout: timeout,
    ...(regex === undefined
      ? { prefix_rewrite: rewrite.uri }
      : { regex_rewrite: { pattern: { regex }, substitution } }),
    host_rewrite_literal: rewrite.authority ?? authority,
    request_mirror_policies: translateMirrors(rule, context),
    hash_policy: hashes.map(translateHash),
    retry_policy: translateRetries(retries ?? { attempts: 2 }, isSingle && hashes.length > 0),
  };
}

const percent = (value = 0): Json => ({ numerator: value * 10_000, denominator: "MILLION" });

function translateMirrors(rule: Json, context: RouteContext): Json[] {
  const { mirror, mirrors = [], mirrorPercentage, mirrorPercent = rule["mirror_percent"] } = rule;
  const single = {
    destination: mirror,
    percentage: mirrorPercentage ?? { value: mirrorPercent ?? 100 },
  };
  return [...(mirror ? [single] : []), ...mirrors]
    .filter(({ percentage = { value: 100 } }) => percentage.value > 0)
    .map(({ destination, percentage }) => ({
      cluster: context.clusterOf(destination),
      runtime_fraction: { default_value: percent(percentage?.value ?? 100) },
      trace_sampled: false,
      disable_shadow_host_suffix_append: true,
    }));
}

function translateHash({ httpHeaderName, httpCookie, httpQueryParameterName }: Json): Json {
  if (httpHeaderName) return { header: { header_name: httpHeaderName } };
  if (httpCookie) return { cookie: { ...httpCookie, ttl: duration(httpCookie.ttl) } };
  if (httpQueryParameterName) return { query_parameter: { name: httpQueryParameterName } };
  return { connection_properties: { source_ip: true } };
}

const RETRY_ON = "connect-failure,refused-stream,unavailable,cancelled";
const PREVIOUS_HOSTS = typed("retry.host.previous_hosts.v3.PreviousHostsPredicate");

function translateRetries(retries: Json, isHashed: boolean): Json | undefined {
  const {
    attempts = 0,
    retryOn = RETRY_ON,
    retryIgnorePreviousHosts = !isHashed,
    backoff,
  } = retries;
  if (attempts <= 0) return undefined;
  const conditions: string[] = String(retryOn).split(/ *, */);
  const isCode = (condition: string): boolean => /^\d+$/.test(condition);
  return {
    num_retries: attempts,
    retry_on: [...conditions.filter((one) => !isCode(one)), "retriable-status-codes"].join(),
    retriable_status_codes: conditions.filter(isCode).map(Number),
    per_try_timeout: duration(retries["perTryTimeout"]),
    host_selection_retry_max_attempts: 5,
    retry_host_predicate: retryIgnorePreviousHosts ? [PREVIOUS_HOSTS] : [],
    retry_back_off: backoff && { base_interval: duration(backoff) },
  };
}

const REDIRECT_CODES: Json = {
  301: "MOVED_PERMANENTLY",
  302: "FOUND",
  303: "SEE_OTHER",
  307: "TEMPORARY_REDIRECT",
  308: "PERMANENT_REDIRECT",
};

function translateRedirect(redirect: Json, listenerPort: number): Json {
  const { uri = "", prefixRewrite, authority, scheme, redirectCode = 301 } = redirect;
  const port = redirect["derivePort"] === "FROM_REQUEST_PORT" ? listenerPort : redirect["port"];
  return {
    ...(prefixRewrite ? { prefix_rewrite: prefixRewrite } : { path_redirect: uri }),
    host_redirect: authority,
    scheme_redirect: scheme,
    port_redirect: port === (scheme === "https" ? 443 : 80) ? 0 : port,
    response_code: REDIRECT_CODES[redirectCode],
  };
}

const GRPC_CODES =
  "OK CANCELLED UNKNOWN INVALID_ARGUMENT DEADLINE_EXCEEDED NOT_FOUND ALREADY_EXISTS PERMISSION_DENIED RESOURCE_EXHAUSTED FAILED_PRECONDITION ABORTED OUT_OF_RANGE UNIMPLEMENTED INTERNAL UNAVAILABLE DATA_LOSS UNAUTHENTICATED";
export const GRPC_STATUSES = GRPC_CODES.split(" ");

const translateFault = ({ delay, abort }: Json): Json =>
  any("filters.http.fault.v3.HTTPFault", {
    delay: delay && {
      fixed_delay: duration(delay.fixedDelay),
      percentage: percent(delay.percentage?.value ?? delay.percent),
    },
    abort: abort && {
      http_status: abort.httpStatus,
      grpc_status: abort.grpcStatus && GRPC_STATUSES.indexOf(abort.grpcStatus),
      percentage: percent(abort.percentage?.value),
    },
  });

const translateCors = (cors: Json): Json =>
  any("filters.http.cors.v3.CorsPolicy", {
    forward_not_matching_preflights: cors["unmatchedPreflights"] !== "IGNORE",
    allow_origin_string_match:
      cors["allowOrigins"]?.map(stringMatch) ??
      cors["allowOrigin"]?.map((exact: string) => ({ exact })),
    filter_enabled: { default_value: percent(100) },
    allow_credentials: cors["allowCredentials"],
    allow_headers: cors["allowHeaders"]?.join(),
    allow_methods: cors["allowMethods"]?.join(),
    expose_headers: cors["exposeHeaders"]?.join(),
    max_age: duration(cors["maxAge"])?.replace(/\..*/, ""),
  });
