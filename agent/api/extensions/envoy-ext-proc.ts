// Reads the configuration of Envoy's ext_proc filter, and the patches that override it for routes.
import { parseDuration } from "#agent/api/schema/duration.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import {
  BODY_MODES,
  type ExtProcSettings,
  HEADER_MODES,
  type MessageMode,
  type ProcessingMode,
  type RouteOverride,
  type RouteSettings,
} from "#agent/contracts/filters/ext-proc.ts";
import type { PluginCode } from "./plugin-code.ts";
import type { ProtoMessage } from "./proto-json.ts";

export const EXT_PROC = "envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor";
export const EXT_PROC_PER_ROUTE = "envoy.extensions.filters.http.ext_proc.v3.ExtProcPerRoute";

const MESSAGE_TIMEOUT_MS = 200;
/** The usual names of Envoy's StatusCode. Any other status needs its number. */
const STATUS_NAMES = new Map<unknown, number>(
  Object.entries({
    BadRequest: 400,
    Unauthorized: 401,
    Forbidden: 403,
    TooManyRequests: 429,
    InternalServerError: 500,
    BadGateway: 502,
    ServiceUnavailable: 503,
    GatewayTimeout: 504,
  }),
);

/** `config` is the typed configuration of `filter`. */
export function readProcessor(filter: ProtoMessage, config: ProtoMessage): PluginCode {
  const mode = readMode(config.message("processing_mode"));
  const overrides = config.list("allowed_override_modes").map(readMode);
  const sendsEarly = config.flag("send_body_without_waiting_for_header_response");
  if (sendsEarly && [mode.request.body, mode.response.body].includes("STREAMED"))
    config.unsupported(
      ["send_body_without_waiting_for_header_response"],
      "use FULL_DUPLEX_STREAMED",
    );
  if (
    config.flag("observability_mode") &&
    Object.values(mode).some(({ body }) => body !== "NONE" && body !== "STREAMED")
  )
    config.reject("observability_mode", "needs the body mode NONE or STREAMED");
  checkFixedBehaviour(config);
  const settings: ExtProcSettings = {
    is: "ext_proc",
    isDisabled: filter.flag("disabled") ?? false,
    service: readService(config.message("grpc_service")),
    mode,
    routes: [],
    messageTimeoutMs: readMilliseconds(config, "message_timeout") ?? MESSAGE_TIMEOUT_MS,
    messageTimeoutMsMax: readMilliseconds(config, "max_message_timeout") ?? 0,
    statusOnError: readStatus(config.message("status_on_error")),
    allowedModes: config.flag("allow_mode_override") && !sendsEarly ? overrides : undefined,
    allowsImmediateResponse: !config.flag("disable_immediate_response"),
    isObserver: config.flag("observability_mode") ?? false,
    attributes: {
      request: config.texts("request_attributes"),
      response: config.texts("response_attributes"),
    },
    metadata: readNamespaces(config.message("metadata_options")),
    ...readHeaderRules(config.message("forward_rules"), config.message("mutation_rules")),
  };
  const failStrategy = config.flag("failure_mode_allow") ? "FAIL_OPEN" : "FAIL_CLOSE";
  return { is: "ext_proc", path: config.path, failStrategy, settings };
}

function checkFixedBehaviour(config: ProtoMessage): void {
  config.withoutEffect(["stat_prefix"], "metrics name the resource");
  config.withoutEffect(["deferred_close_timeout"], "a processor has 5s to close its stream");
  config.unsupported(["http_service"], "serve the processor over gRPC");
  const advice = "routing always sees the changed headers";
  if (config.flag("disable_clear_route_cache"))
    config.unsupported(["disable_clear_route_cache"], advice);
  if (config.oneOf("route_cache_action", ["DEFAULT", "CLEAR", "RETAIN"]) === "RETAIN")
    config.unsupported(["route_cache_action"], advice);
}

function readMilliseconds(message: ProtoMessage, name: string): number | undefined {
  const text = message.duration(name);
  if (text === undefined) return undefined;
  const parsed = parseDuration(text, 3_600_000);
  return parsed.ok ? parsed.value : message.reject(name, "must be a duration of at most 3600s");
}

function readStatus(status: ProtoMessage): number {
  const code = STATUS_NAMES.get(status.value("code")) ?? status.count("code", 599) ?? 500;
  if (code < 400) status.reject("code", "must be from 400 to 599");
  return code;
}

function readMode(mode: ProtoMessage): ProcessingMode {
  const read = (direction: string): MessageMode => {
    const body = mode.oneOf(`${direction}_body_mode`, BODY_MODES) ?? "NONE";
    const trailers = mode.oneOf(`${direction}_trailer_mode`, HEADER_MODES) ?? "DEFAULT";
    if (body === "FULL_DUPLEX_STREAMED" && trailers !== "SEND")
      mode.reject(`${direction}_trailer_mode`, `must be SEND with ${body}`);
    return {
      headers: mode.oneOf(`${direction}_header_mode`, HEADER_MODES) ?? "DEFAULT",
      body,
      trailers,
    };
  };
  return { request: read("request"), response: read("response") };
}

function readService(grpc: ProtoMessage): RouteSettings["service"] {
  grpc.withoutEffect(["timeout"], "as in Envoy, only `message_timeout` applies");
  const envoy = grpc.message("envoy_grpc");
  const headers = grpc.list("initial_metadata").map((header): [string, string] => {
    const value = header.text("value") ?? "";
    if (/[^ -~]|%/.test(value)) header.reject("value", "must be ASCII text without operators");
    return [header.text("key") ?? "", value];
  });
  const authority = envoy.text("authority");
  if (authority) headers.push([":authority", authority]);
  if (grpc.has("google_grpc")) return { cluster: readTarget(grpc.message("google_grpc")), headers };
  return {
    cluster: envoy.text("cluster_name") ?? envoy.reject("cluster_name", "is missing") ?? "",
    headers,
  };
}

/** Returns Istio's name of the target's cluster. */
function readTarget(google: ProtoMessage): string {
  google.withoutEffect(["stat_prefix"], "metrics name the resource");
  const [, host, port] =
    /^(?:dns:\/*)?([\w.-]+):(\d+)$/.exec(google.text("target_uri") ?? "") ?? [];
  if (host === undefined || host === "localhost" || ipFamily(host) !== 0)
    google.reject(
      "target_uri",
      "must be HOST:PORT of a service: `meshctl resource import envoyfilter FILE` declares one for an address",
    );
  return `outbound|${port}||${host}`;
}

function readNamespaces(options: ProtoMessage): ExtProcSettings["metadata"] {
  const receiving = options.message("receiving_namespaces");
  const received = receiving.texts("untyped");
  if (received.includes("envoy.lb"))
    receiving.reject(
      "untyped",
      "has envoy.lb, but a processor cannot select an endpoint: route by a header",
    );
  return { forwarded: options.message("forwarding_namespaces").texts("untyped"), received };
}

function readHeaderRules(forward: ProtoMessage, mutation: ProtoMessage) {
  const isSet = (name: string): boolean => mutation.flag(name) ?? false;
  const patterns = (name: string) => forward.message(name).list("patterns").flatMap(readMatcher);
  return {
    names: {
      forwarded: patterns("allowed_headers"),
      hidden: patterns("disallowed_headers"),
      mutable: readRegex(mutation, "allow_expression"),
      immutable: readRegex(mutation, "disallow_expression"),
    },
    mutationRules: {
      allowsRouting: isSet("allow_all_routing"),
      allowsEnvoy: isSet("allow_envoy"),
      disallowsSystem: isSet("disallow_system"),
      disallowsAll: isSet("disallow_all"),
      isDisallowedAnError: isSet("disallow_is_error"),
    },
  };
}

function readRegex(holder: ProtoMessage, name: string): string[] {
  holder.message(name).message("google_re2");
  return holder.has(name) ? [holder.message(name).text("regex") ?? ""] : [];
}

const AROUND_LITERAL = {
  exact: ["", ""],
  prefix: ["", ".*"],
  suffix: [".*", ""],
  contains: [".*", ".*"],
};

/** Converts a StringMatcher to a regex. */
function readMatcher(matcher: ProtoMessage): string[] {
  const flags = matcher.flag("ignore_case") ? "(?i)" : "";
  for (const [name, [before, after]] of Object.entries(AROUND_LITERAL)) {
    const literal = matcher.text(name)?.replace(/\W/g, "\\$&");
    if (literal !== undefined) return [`${flags}${before}${literal}${after}`];
  }
  if (!matcher.has("safe_regex")) matcher.reject("exact", "is missing");
  return readRegex(matcher, "safe_regex");
}

export interface RoutePatch {
  readonly is: "route";
  /** A higher level overrides a lower one. */
  readonly level: number;
  /** By the name of the filter. */
  readonly overrides: ReadonlyMap<string, RouteOverride>;
}

const LEVELS = ["ROUTE_CONFIGURATION", "VIRTUAL_HOST", "HTTP_ROUTE"];
const LISTENERS = {
  ANY: undefined,
  SIDECAR_INBOUND: "inbound",
  SIDECAR_OUTBOUND: "outbound",
  GATEWAY: "gateway",
} as const;

/** Undefined unless the patch configures only processors for some routes. */
export function readRoutePatch(
  root: ProtoMessage,
  context: keyof typeof LISTENERS,
): RoutePatch | undefined {
  const level = LEVELS.indexOf(root.text("apply_to") ?? "");
  if (level < 0 || root.message("patch").text("operation") !== "MERGE") return undefined;
  const configs = root.at("patch.value.typed_per_filter_config");
  const names = configs.keys();
  if (names.length === 0 || names.some((name) => configs.any(name).type !== EXT_PROC_PER_ROUTE))
    return undefined;
  const match = readRouteMatch(root.at("match.route_configuration"), level, LISTENERS[context]);
  const overrides = names.map(
    (name) => [name, { ...match, settings: readPerRoute(configs.any(name).message) }] as const,
  );
  return { is: "route", level, overrides: new Map(overrides) };
}

/** Istio names a virtual host `inbound|http|PORT` or `HOST:PORT`. */
function readRouteMatch(routes: ProtoMessage, level: number, listener: RouteOverride["listener"]) {
  const port = routes.count("port_number", 65_535) || undefined;
  if (LEVELS[level] === "ROUTE_CONFIGURATION")
    return { listener, port, host: undefined, route: undefined };
  const vhost = routes.message("vhost");
  const rule = LEVELS[level] === "HTTP_ROUTE" ? vhost.message("route") : undefined;
  rule?.oneOf("action", ["ANY"]);
  const route = rule?.text("name") || undefined;
  const name = vhost.text("name");
  if (!name) return { listener, port, host: undefined, route };
  const [, host, hostPort] = /^([\w.-]+|\*):(\d+)$/.exec(name.toLowerCase()) ?? [];
  // Elsewhere the Host header does not select the routes, so a client could forge an exemption.
  if (listener !== "gateway" || host === undefined || (host === "*" && route === undefined))
    vhost.reject(
      "name",
      "must be an exact HOST:PORT, in the context GATEWAY: match a port or a route's name instead",
    );
  return { listener, port: Number(hostPort), host: host === "*" ? undefined : host, route };
}

function readPerRoute(config: ProtoMessage): RouteOverride["settings"] {
  const overrides = config.message("overrides");
  return {
    isDisabled: config.flag("disabled") ?? false,
    ...(overrides.has("processing_mode") && {
      mode: readMode(overrides.message("processing_mode")),
    }),
    ...(overrides.has("grpc_service") && {
      service: readService(overrides.message("grpc_service")),
    }),
  };
}
