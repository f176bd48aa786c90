// Compiles access log formats that use Envoy's command operators. Data threads load this file, so
// it imports no schema.
// https://www.envoyproxy.io/docs/envoy/latest/configuration/observability/access_log/usage#command-operators

import { PHASES, phaseField } from "#agent/base/format/phases.ts";
import { formatTime, unknownTimeSpecifier } from "#agent/base/format/time-format.ts";
import { GRPC_STATUSES } from "#agent/base/net/grpc-status.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { certificatePart } from "#agent/contracts/filters/certificate-parts.ts";
import { addressIn, type Operator, partsOf, portIn } from "#agent/contracts/logs/field-format.ts";
import {
  compileEscaping,
  compileLiteral,
  type Escaping,
  JSON_STRING,
  jsonKey,
  type Literal,
  type Render,
  renderCall,
} from "#agent/contracts/logs/log-line.ts";
import {
  calledIdentityOf,
  directionOf,
  type FieldText,
  type FieldValue,
  type LoggedCall,
  ownWorkloadOf,
  withoutQuery,
} from "#agent/contracts/logs/logged-call.ts";
import { headerReader } from "./call-attributes.ts";

/** Istio's default: https://istio.io/latest/docs/tasks/observability/logs/access-log/#default-access-log-format */
export const ISTIO_TEXT_FORMAT =
  '[%START_TIME%] "%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% %RESPONSE_CODE_DETAILS% %CONNECTION_TERMINATION_DETAILS% "%UPSTREAM_TRANSPORT_FAILURE_REASON%" %BYTES_RECEIVED% %BYTES_SENT% %DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% "%REQ(X-FORWARDED-FOR)%" "%REQ(USER-AGENT)%" "%REQ(X-REQUEST-ID)%" "%REQ(:AUTHORITY)%" "%UPSTREAM_HOST%" %UPSTREAM_CLUSTER_RAW% %UPSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% %REQUESTED_SERVER_NAME% %ROUTE_NAME%\n';

/** Format strings by JSON key, possibly nested. */
export interface LogLabels {
  readonly [key: string]: string | number | boolean | LogLabels;
}

/** `host`: the name of this host in the mesh. */
type Reader = (call: LoggedCall, host: string) => FieldValue;

/** `text` wins over `labels`. With neither, or with empty `labels`, a line is the default JSON. */
export interface LogFormat {
  readonly text?: string | undefined;
  readonly labels?: LogLabels | undefined;
  /** An absent value leaves no `-` in text, and no `null` in JSON. */
  readonly omitsEmpty?: boolean | undefined;
}

type FormatOptions = Pick<LogFormat, "omitsEmpty"> & { readonly host: string };

/** `host` is this host's name in the mesh. An error is phrased to follow the field's name. */
export function compileFormat(
  { text, labels = {}, omitsEmpty }: LogFormat,
  host: string,
): Result<Render, string> {
  if (text !== undefined) {
    const line = text.replace(/\n$/, "");
    if (/[^\P{Cc}\t]/u.test(line)) return err("must be one line, without control characters");
    return compileTemplate(line, { host, omitsEmpty }, "text");
  }
  if (Object.keys(labels).length === 0) return ok(renderCall);
  return compileLabels(labels, { host, omitsEmpty });
}

function compileLabels(labels: LogLabels, options: FormatOptions): Result<Render, string> {
  const members: Render[] = [];
  for (const [key, label] of Object.entries(labels)) {
    const render = compileMember(jsonKey(key), label, options);
    if (!render.ok) return err(`${render.error} (key ${JSON.stringify(key)})`);
    members.push(render.value);
  }
  return ok((line, call) => {
    line.openObject();
    for (const render of members) render(line, call);
    line.closeObject();
  });
}

/** As in Envoy's typed JSON, an operator that stands alone keeps its type, and is null if it has no value. */
function compileMember(
  key: Literal,
  label: LogLabels[string],
  options: FormatOptions,
): Result<Render, string> {
  const [only, ...others] = typeof label === "string" ? (partsOf(label) ?? []) : [];
  if (typeof only !== "object" || others.length > 0) {
    const render = compileLabel(label, options);
    if (!render.ok) return render;
    return ok((line, call) => {
      line.key(key);
      render.value(line, call);
    });
  }
  const read = compileOperator(only);
  if (!read.ok) return read;
  return ok((line, call) => {
    const value = presentValue(read.value(call, options.host));
    if (value === undefined && options.omitsEmpty) return;
    line.key(key);
    line.json(value);
  });
}

function compileLabel(label: LogLabels[string], options: FormatOptions): Result<Render, string> {
  if (typeof label === "object") return compileLabels(label, options);
  if (typeof label === "string") return compileTemplate(label, options, "json");
  const constant = compileLiteral(JSON.stringify(label));
  return ok((line) => line.literal(constant));
}

const presentValue = (value: FieldValue): FieldValue =>
  typeof value === "string" && value.length === 0 ? undefined : value;

// Escaping stops a value from ending its line, its quotes or its unquoted field. The escapes are
// JSON's, so a text format may imitate JSON. A leading `<` is escaped because journald reads `<3>`
// at the start of a line as a priority.
const escaped = (character: string): string =>
  `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
const escapingOf = (unsafe: RegExp): Escaping =>
  compileEscaping((text) => text.toWellFormed().replace(unsafe, escaped));
const IN_QUOTES = escapingOf(/[^ !#-[\]-~]/g);
const BARE = escapingOf(/[^!#-[\]-~]|^</g);

/** A template's result is a line of text, or a JSON string. */
const ENCODINGS = {
  text: { quote: "", literal: (text: string) => text, inQuotes: IN_QUOTES, bare: BARE },
  json: { quote: '"', literal: JSON_STRING.escape, inQuotes: JSON_STRING, bare: JSON_STRING },
};

function compileTemplate(
  format: string,
  { host, omitsEmpty }: FormatOptions,
  encoding: keyof typeof ENCODINGS,
): Result<Render, string> {
  const parts = partsOf(format);
  if (parts === undefined)
    return err("has a `%` that starts no operator: write `%%` for a literal percent sign");
  const { quote, literal, inQuotes, bare } = ENCODINGS[encoding];
  const steps: { before: Literal; read: Reader; escaping: Escaping }[] = [];
  let text = quote;
  let isQuoted = false;
  for (const part of parts) {
    if (typeof part === "string") {
      if (part.split('"').length % 2 === 0) isQuoted = !isQuoted;
      text += literal(part);
      continue;
    }
    const read = compileOperator(part);
    if (!read.ok) return read;
    const escaping = isQuoted || part.name === "START_TIME" ? inQuotes : bare;
    steps.push({ before: compileLiteral(text), read: read.value, escaping });
    text = "";
  }
  const absent = compileLiteral(omitsEmpty ? "" : "-");
  const last = compileLiteral(text + quote);
  return ok((line, call) => {
    for (const { before, read, escaping } of steps) {
      line.literal(before);
      const value = presentValue(read(call, host));
      if (value === undefined) line.literal(absent);
      else line.value(value, escaping);
    }
    line.literal(last);
  });
}

function compileOperator(operator: Operator): Result<Reader, string> {
  const { name, length } = operator;
  const read = readerOf(operator);
  if (!read.ok) return err(`has \`%${name}%\`: ${read.error}`);
  if (length === undefined) return read;
  return ok((call, host) => {
    const value = read.value(call, host);
    return typeof value === "number" ? value : value?.toString().slice(0, length);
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
  ({ record }: LoggedCall): FieldValue =>
    record[name];

/** Reads a header. `NAME?OTHER` falls back to OTHER if NAME has no value. */
function headers(
  of: "request" | "response",
  argument: string,
): Result<(call: LoggedCall) => FieldText | undefined, string> {
  const [name = "", other = name, more] = argument.split("?");
  if (more !== undefined) return err("it takes one header, or two as in (NAME?OTHER)");
  const [first, second] = [headerReader(of, name), headerReader(of, other)];
  if (!first.ok || other === name) return first;
  return second.ok ? ok((call) => first.value(call) || second.value(call)) : second;
}

function headersWithoutQuery(argument: string): Result<Reader, string> {
  const read = headers("request", argument);
  return read.ok ? ok((call) => withoutQuery(read.value(call)?.toString())) : read;
}

function startTime(format: string): Result<Reader, string> {
  const unknown = unknownTimeSpecifier(format);
  if (unknown !== undefined) return err(`${unknown} is not supported in times`);
  const read = field("start_time");
  return ok(
    format === "" ? read : (call) => formatTime(format, new Date(read(call)?.toString() ?? 0)),
  );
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

function dynamicMetadata(argument: string): Result<Reader, string> {
  const [namespace, ...keys] = argument.split(":");
  if (!namespace) return err("write (NAMESPACE) or (NAMESPACE:KEY)");
  return ok(({ metadata }) => metadata?.dynamic(namespace, keys));
}

function filterState(argument: string): Result<Reader, string> {
  const [, key] = /^([^:]+):PLAIN$/.exec(argument) ?? [];
  if (key === undefined || /^(?:envoy\.|io\.istio\.|(?:wasm\.)?(?:up|down)stream_peer)/.test(key))
    return err("write (KEY:PLAIN), with a key that a plug-in sets");
  return ok(({ metadata }) => metadata?.filterState(key));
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
  ["DYNAMIC_METADATA", dynamicMetadata],
  ["FILTER_STATE", filterState],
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
const responseTxDuration = ({ responseMs, durationMs, record }: LoggedCall): FieldValue =>
  responseMs === undefined || record["response_code_details"] !== "via_upstream"
    ? undefined
    : Math.round(durationMs - responseMs);

/** The workload's own SPIFFE ID, if its client used mesh mTLS. */
function downstreamLocalIdentity({ traffic, certificate }: LoggedCall): FieldValue {
  if (traffic.reporter === "destination")
    return traffic.security === "mutual_tls" ? traffic.destination.principal : undefined;
  // A gateway reports as the source, and describes a client in the mesh by its URI alone.
  return certificate?.startsWith("URI=") ? traffic.source.principal : undefined;
}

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
    DOWNSTREAM_LOCAL_URI_SAN: downstreamLocalIdentity,
    DOWNSTREAM_PEER_SUBJECT: ({ certificate }) => certificatePart(certificate, "Subject"),
    DOWNSTREAM_PEER_DNS_SAN: ({ certificate }) => certificatePart(certificate, "DNS"),
    DOWNSTREAM_PEER_FINGERPRINT_256: ({ certificate }) => certificatePart(certificate, "Hash"),
    DOWNSTREAM_PEER_CERT: ({ certificate }) => certificatePart(certificate, "Cert"),
    DOWNSTREAM_TLS_VERSION: ({ tls }) => tls?.version,
    DOWNSTREAM_TLS_CIPHER: ({ tls }) => tls?.cipher,
    ...addressOperators("UPSTREAM_REMOTE", "upstream_host"),
    UPSTREAM_HOST: field("upstream_host"),
    UPSTREAM_CLUSTER: field("upstream_cluster"),
    UPSTREAM_CLUSTER_RAW: field("upstream_cluster"),
    UPSTREAM_PEER_URI_SAN: calledIdentityOf,
    UPSTREAM_LOCAL_URI_SAN: ({ traffic: { reporter, security, source } }) =>
      reporter === "source" && security === "mutual_tls" ? source.principal : undefined,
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
