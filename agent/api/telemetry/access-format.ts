// Compiles access log formats that use Envoy's command operators. Data threads load this file, so
// it imports no schema.
// https://www.envoyproxy.io/docs/envoy/latest/configuration/observability/access_log/usage#command-operators

import { addressIn, type Operator, partsOf, portIn } from "#agent/base/format/field-format.ts";
import {
  boundedLine,
  calledIdentityOf,
  directionOf,
  type LoggedCall,
  ownWorkloadOf,
  truncate,
  withoutQuery,
} from "#agent/base/format/logged-call.ts";
import { PHASES, phaseField } from "#agent/base/format/phases.ts";
import { formatTime, unknownTimeSpecifier } from "#agent/base/format/time-format.ts";
import { escapeJsonForTerminal } from "#agent/base/log.ts";
import { GRPC_STATUSES } from "#agent/base/net/grpc-status.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { headerReader } from "./call-attributes.ts";

/** Istio's default: https://istio.io/latest/docs/tasks/observability/logs/access-log/#default-access-log-format */
export const ISTIO_TEXT_FORMAT =
  '[%START_TIME%] "%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% %RESPONSE_CODE_DETAILS% %CONNECTION_TERMINATION_DETAILS% "%UPSTREAM_TRANSPORT_FAILURE_REASON%" %BYTES_RECEIVED% %BYTES_SENT% %DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% "%REQ(X-FORWARDED-FOR)%" "%REQ(USER-AGENT)%" "%REQ(X-REQUEST-ID)%" "%REQ(:AUTHORITY)%" "%UPSTREAM_HOST%" %UPSTREAM_CLUSTER_RAW% %UPSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% %REQUESTED_SERVER_NAME% %ROUTE_NAME%\n';

/** Format strings by JSON key, possibly nested. */
export interface LogLabels {
  readonly [key: string]: string | number | boolean | LogLabels;
}

type Value = string | number | undefined;
/** `host`: the name of this host in the mesh. */
type Reader = (call: LoggedCall, host: string) => Value;
/** Values longer than `valueCharsMax` are truncated. */
type Renderer<T> = (call: LoggedCall, valueCharsMax: number) => T;

/** `text` wins over `labels`. With neither, or with empty `labels`, a line is the default JSON. */
export interface LogFormat {
  readonly text?: string | undefined;
  readonly labels?: LogLabels | undefined;
  /** An absent value leaves no `-` in text, and no `null` in JSON. */
  readonly omitsEmpty?: boolean | undefined;
}

/** Returns one line without a line feed. `json`: the call's default JSON. */
export type RenderLine = (call: LoggedCall, json: string) => string;

type FormatOptions = Pick<LogFormat, "omitsEmpty"> & { readonly host: string };

/** `host` is this host's name in the mesh. An error is phrased to follow the field's name. */
export function compileFormat(
  { text, labels = {}, omitsEmpty }: LogFormat,
  host: string,
): Result<RenderLine, string> {
  if (text !== undefined) {
    const line = text.replace(/\n$/, "");
    if (/[^\P{Cc}\t]/u.test(line)) return err("must be one line, without control characters");
    const render = compileTemplate(line, { host, omitsEmpty }, true);
    return render.ok ? ok((call) => boundedLine((max) => render.value(call, max))) : render;
  }
  if (Object.keys(labels).length === 0) return ok((_, json) => json);
  const render = compileLabels(labels, { host, omitsEmpty });
  if (!render.ok) return render;
  return ok((call) =>
    boundedLine((max) => escapeJsonForTerminal(JSON.stringify(render.value(call, max)))),
  );
}

/** As in Envoy's typed JSON, an operator that stands alone keeps its type, and is null if it has no value. */
function compileLabels(
  labels: LogLabels,
  options: FormatOptions,
): Result<Renderer<{ readonly [key: string]: unknown }>, string> {
  const entries: [string, Renderer<unknown>][] = [];
  for (const [key, label] of Object.entries(labels)) {
    const render = compileLabel(label, options);
    if (!render.ok) return err(`${render.error} (key ${JSON.stringify(key)})`);
    entries.push([key, render.value]);
  }
  return ok((call, max) =>
    Object.fromEntries(entries.map(([key, render]) => [key, render(call, max)])),
  );
}

function compileLabel(
  label: LogLabels[string],
  options: FormatOptions,
): Result<Renderer<unknown>, string> {
  if (typeof label === "object") return compileLabels(label, options);
  if (typeof label !== "string") return ok(() => label);
  const [only, ...others] = partsOf(label) ?? [];
  if (typeof only !== "object" || others.length > 0) return compileTemplate(label, options, false);
  const read = compileOperator(only, options);
  const absent = options.omitsEmpty ? undefined : null;
  return read.ok ? ok((call, max) => read.value(call, max) ?? absent) : read;
}

// Escaping stops a value from ending its line, its quotes or its unquoted field. The escapes are
// JSON's, so a text format may imitate JSON. A leading `<` is escaped because journald reads `<3>`
// at the start of a line as a priority.
const UNSAFE_IN_QUOTES = /[^ !#-[\]-~]/g;
const UNSAFE_BARE = /[^!#-[\]-~]|^</g;
const escaped = (character: string): string =>
  `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;

function compileTemplate(
  format: string,
  options: FormatOptions,
  escapes: boolean,
): Result<Renderer<string>, string> {
  const parts = partsOf(format);
  if (parts === undefined)
    return err("has a `%` that starts no operator: write `%%` for a literal percent sign");
  const absent = options.omitsEmpty ? "" : "-";
  const renders: Renderer<string>[] = [];
  let isQuoted = false;
  for (const part of parts) {
    if (typeof part === "string") {
      if (part.split('"').length % 2 === 0) isQuoted = !isQuoted;
      renders.push(() => part);
      continue;
    }
    const read = compileOperator(part, options);
    if (!read.ok) return read;
    const unsafe = isQuoted || part.name === "START_TIME" ? UNSAFE_IN_QUOTES : UNSAFE_BARE;
    renders.push((call, max) => {
      const text = String(read.value(call, max) ?? absent);
      return escapes ? text.toWellFormed().replace(unsafe, escaped) : text;
    });
  }
  return ok((call, max) => renders.reduce((line, render) => line + render(call, max), ""));
}

function compileOperator(
  operator: Operator,
  { host }: FormatOptions,
): Result<Renderer<Value>, string> {
  const { name, length } = operator;
  const read = readerOf(operator);
  if (!read.ok) return err(`has \`%${name}%\`: ${read.error}`);
  return ok((call, max) => {
    const value = read.value(call, host);
    return typeof value === "string" ? truncate(value.slice(0, length), max) || undefined : value;
  });
}

function readerOf({ name, argument }: Operator): Result<Reader, string> {
  const withArgument = WITH_ARGUMENT.get(name);
  if (withArgument !== undefined) return withArgument(argument);
  const plain = PLAIN.get(name);
  if (plain !== undefined) return argument === "" ? ok(plain) : err("it takes no argument");
  return err(`it is not supported; known are ${LOG_OPERATORS.join(", ")}`);
}

const field =
  (name: string) =>
  ({ record }: LoggedCall): Value =>
    record[name];

/** Reads a header. `NAME?OTHER` falls back to OTHER if NAME has no value. */
function headers(
  of: "request" | "response",
  argument: string,
): Result<(call: LoggedCall) => string | undefined, string> {
  const [name = "", other = name, more] = argument.split("?");
  if (more !== undefined) return err("it takes one header, or two as in (NAME?OTHER)");
  const [first, second] = [headerReader(of, name), headerReader(of, other)];
  if (!first.ok) return first;
  return second.ok ? ok((call) => first.value(call) || second.value(call)) : second;
}

function headersWithoutQuery(argument: string): Result<Reader, string> {
  const read = headers("request", argument);
  return read.ok ? ok((call) => withoutQuery(read.value(call))) : read;
}

function startTime(format: string): Result<Reader, string> {
  const unknown = unknownTimeSpecifier(format);
  if (unknown !== undefined) return err(`${unknown} is not supported in times`);
  const read = field("start_time");
  return ok(format === "" ? read : (call) => formatTime(format, new Date(read(call) ?? 0)));
}

function path(argument: string): Result<Reader, string> {
  if (!/^(?:[WN]Q(?::ORIG(?:_OR_PATH)?)?)?$/.test(argument)) return err("write (WQ) or (NQ)");
  return argument.startsWith("NQ") ? headersWithoutQuery(":path") : ok(field("path"));
}

const grpcNumber = ({ record }: LoggedCall): number | undefined =>
  record["grpc_status"] ? Number(record["grpc_status"]) : undefined;

function grpcStatus(style: string): Result<Reader, string> {
  if (style === "NUMBER") return ok(grpcNumber);
  const names = [...GRPC_STATUSES.keys()];
  const snake = (call: LoggedCall) => names[grpcNumber(call) ?? -1];
  if (style === "SNAKE_STRING") return ok(snake);
  if (style !== "" && style !== "CAMEL_STRING")
    return err("write (CAMEL_STRING), (SNAKE_STRING) or (NUMBER)");
  const camel = (name: string): string =>
    name === "OK"
      ? name
      : name
          .replace("LL", "L")
          .replace(/_?([A-Z])([A-Z]*)/g, (_, first, rest) => first + rest.toLowerCase());
  return ok((call) => camel(snake(call) ?? ""));
}

/** Envoy's time points, in milliseconds since the start of a request. */
const TIME_POINTS = new Map<string, (call: LoggedCall) => number | undefined>([
  ["DS_RX_BEG", () => 0],
  ["DS_RX_END", (call) => call.requestMs],
  ["US_TX_BEG", (call) => call.sentMs],
  ["US_RX_BEG", (call) => call.responseMs],
  ["DS_TX_END", (call) => (call.status === undefined ? undefined : call.durationMs)],
]);
const UNITS_PER_MS = new Map(Object.entries({ ms: 1, us: 1e3, ns: 1e6 }));

function commonDuration(argument: string): Result<Reader, string> {
  const [start = "", end = "", unit = "ms", more] = argument.split(":");
  const [from, to, scale] = [TIME_POINTS.get(start), TIME_POINTS.get(end), UNITS_PER_MS.get(unit)];
  if (!from || !to || !scale || more !== undefined)
    return err(
      `write (START:END) or (START:END:us), with two of ${[...TIME_POINTS.keys()].join(", ")}`,
    );
  return ok((call) => {
    const ms = (to(call) ?? Number.NaN) - (from(call) ?? Number.NaN);
    return ms >= 0 ? Math.round(ms * scale) : undefined;
  });
}

const WITH_ARGUMENT = new Map<string, (argument: string) => Result<Reader, string>>([
  ["START_TIME", startTime],
  ["REQ", (argument) => headers("request", argument)],
  ["REQUEST_HEADER", (argument) => headers("request", argument)],
  ["REQ_WITHOUT_QUERY", headersWithoutQuery],
  ["RESP", (argument) => headers("response", argument)],
  ["RESPONSE_HEADER", (argument) => headers("response", argument)],
  ["PATH", path],
  ["COMMON_DURATION", commonDuration],
  ["GRPC_STATUS", grpcStatus],
]);

/** The three operators of a field that holds `ADDRESS:PORT`. */
function addressOperators(prefix: string, name: string): { readonly [operator: string]: Reader } {
  const text = ({ record }: LoggedCall): string => String(record[name] ?? "");
  return {
    [`${prefix}_ADDRESS`]: text,
    [`${prefix}_ADDRESS_WITHOUT_PORT`]: (call) => addressIn(text(call)),
    [`${prefix}_PORT`]: (call) => portIn(text(call)),
  };
}

/** From the upstream's response head to the last byte. Absent unless that response was completed. */
const responseTxDuration = ({ responseMs, durationMs, record }: LoggedCall): Value =>
  responseMs === undefined || record["response_code_details"] !== "via_upstream"
    ? undefined
    : Math.round(durationMs - responseMs);

const PLAIN = new Map<string, Reader>(
  Object.entries<Reader>({
    PROTOCOL: field("protocol"),
    RESPONSE_CODE: field("response_code"),
    RESPONSE_CODE_DETAILS: field("response_code_details"),
    RESPONSE_FLAGS: field("response_flags"),
    GRPC_STATUS_NUMBER: grpcNumber,
    CONNECTION_TERMINATION_DETAILS: field("connection_termination_details"),
    BYTES_RECEIVED: field("bytes_received"),
    BYTES_SENT: field("bytes_sent"),
    DURATION: field("duration"),
    REQUEST_DURATION: ({ requestMs }) => requestMs && Math.round(requestMs),
    RESPONSE_DURATION: ({ responseMs }) => responseMs && Math.round(responseMs),
    RESPONSE_TX_DURATION: responseTxDuration,
    UPSTREAM_CONNECTION_POOL_READY_DURATION: ({ poolReadyMs }) =>
      poolReadyMs && Math.round(poolReadyMs),
    STREAM_ID: field("request_id"),
    TRACE_ID: field("trace_id"),
    ROUTE_NAME: field("route_name"),
    REQUESTED_SERVER_NAME: field("requested_server_name"),
    HOSTNAME: (_, host) => host,
    ...addressOperators("DOWNSTREAM_REMOTE", "downstream_remote_address"),
    ...addressOperators("DOWNSTREAM_DIRECT_REMOTE", "downstream_remote_address"),
    ...addressOperators("DOWNSTREAM_LOCAL", "downstream_local_address"),
    DOWNSTREAM_PEER_URI_SAN: field("downstream_peer_identity"),
    DOWNSTREAM_TLS_VERSION: ({ tls }) => tls?.version,
    DOWNSTREAM_TLS_CIPHER: ({ tls }) => tls?.cipher,
    ...addressOperators("UPSTREAM_REMOTE", "upstream_host"),
    UPSTREAM_HOST: field("upstream_host"),
    UPSTREAM_CLUSTER: field("upstream_cluster"),
    UPSTREAM_CLUSTER_RAW: field("upstream_cluster"),
    UPSTREAM_PEER_URI_SAN: calledIdentityOf,
    UPSTREAM_REQUEST_ATTEMPT_COUNT: ({ attempts }) => attempts,
    UPSTREAM_TRANSPORT_FAILURE_REASON: field("upstream_transport_failure_reason"),
    ...addressOperators("UPSTREAM_LOCAL", "upstream_local_address"),
    IRONMESH_DECISION_ID: field("decision_id"),
    IRONMESH_DIRECTION: directionOf,
    IRONMESH_WORKLOAD: ownWorkloadOf,
    IRONMESH_SERVICE: ({ traffic }) => traffic.service.host,
    ...Object.fromEntries(
      PHASES.map((phase) => [`IRONMESH_${phase.toUpperCase()}_DURATION`, field(phaseField(phase))]),
    ),
  }),
);

const LOG_OPERATORS: readonly string[] = [...WITH_ARGUMENT.keys(), ...PLAIN.keys()];
