// Validates header values and the Envoy command operators in them.
import * as z from "zod";
import { unknownTimeSpecifier } from "#agent/base/format/time-format.ts";
import { type Operator, operatorsIn } from "#agent/contracts/logs/field-format.ts";
import { across } from "./schema-parts.ts";

const VALUE = /^[\t\x20-\x7e\x80-\uffff]*$/;

/** A field value (RFC 9110 5.5) without line ends. */
export const headerText = z.string().refine((value) => VALUE.test(value) && value.length <= 8192, {
  error: "must be a header value: no line ends or control characters, at most 8192 characters",
});

/** A literal header value, without operators. */
export const plainHeaderValue = headerText.refine((value) => !operatorsIn(value)?.length, {
  error: "has an operator such as %REQ(NAME)%, which only VirtualServices support",
});

const REQUEST_OPERATORS = [
  "REQ",
  "REQUEST_HEADER",
  "QUERY_PARAM",
  "PROTOCOL",
  "START_TIME",
  "DOWNSTREAM_REMOTE_ADDRESS",
  "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT",
  "DOWNSTREAM_REMOTE_PORT",
  "DOWNSTREAM_DIRECT_REMOTE_ADDRESS",
  "DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT",
  "DOWNSTREAM_DIRECT_REMOTE_PORT",
  "DOWNSTREAM_LOCAL_ADDRESS",
  "DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT",
  "DOWNSTREAM_LOCAL_PORT",
  "REQUESTED_SERVER_NAME",
  "DOWNSTREAM_PEER_SUBJECT",
  "DOWNSTREAM_PEER_URI_SAN",
  "DOWNSTREAM_PEER_DNS_SAN",
  "DOWNSTREAM_PEER_FINGERPRINT_256",
  "DOWNSTREAM_PEER_FINGERPRINT_1",
  "DOWNSTREAM_PEER_CERT",
  "DOWNSTREAM_PEER_CERT_V_START",
  "DOWNSTREAM_PEER_CERT_V_END",
  "DOWNSTREAM_PEER_ISSUER",
  "DOWNSTREAM_PEER_SERIAL",
  "DOWNSTREAM_TLS_VERSION",
  "DOWNSTREAM_TLS_CIPHER",
  "ROUTE_NAME",
  "HOSTNAME",
  "UPSTREAM_CLUSTER",
];
const RESPONSE_OPERATORS = [
  "RESP",
  "RESPONSE_HEADER",
  "RESPONSE_CODE",
  "RESPONSE_CODE_DETAILS",
  "RESPONSE_DURATION",
  "UPSTREAM_REQUEST_ATTEMPT_COUNT",
  "RESPONSE_FLAGS",
  "UPSTREAM_HOST",
  "UPSTREAM_REMOTE_ADDRESS",
  "UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT",
  "UPSTREAM_REMOTE_PORT",
];
/** Unsupported Envoy operators, with the alternative to suggest. */
const ALTERNATIVES: ReadonlyMap<string, string> = new Map(
  Object.entries({
    "%START_TIME%, which is in UTC": ["START_TIME_LOCAL", "EMIT_TIME", "EMIT_TIME_LOCAL"],
    "%REQ(:path)%": ["PATH", "REQ_WITHOUT_QUERY", "QUERY_PARAMS"],
    "%REQ(x-request-id)%": ["STREAM_ID", "UNIQUE_ID", "CONNECTION_ID", "DOWNSTREAM_TLS_SESSION_ID"],
    "%REQ(traceparent)%": ["TRACE_ID", "SPAN_ID"],
    "%RESPONSE_DURATION%": ["DURATION", "COMMON_DURATION", "REQUEST_DURATION"],
    "%RESPONSE_FLAGS%": ["RESPONSE_FLAGS_LONG"],
    "%RESP(grpc-status)%": ["GRPC_STATUS", "GRPC_STATUS_NUMBER"],
    "%UPSTREAM_HOST%": ["UPSTREAM_HOST_NAME", "UPSTREAM_HOST_NAME_WITHOUT_PORT"],
    "%UPSTREAM_CLUSTER%": ["UPSTREAM_CLUSTER_RAW"],
    "%ROUTE_NAME%": ["VIRTUAL_CLUSTER_NAME", "FILTER_CHAIN_NAME"],
    "%DOWNSTREAM_PEER_CERT%": ["DOWNSTREAM_PEER_IP_SAN", "DOWNSTREAM_PEER_EMAIL_SAN"],
    "the name in your own certificate": [
      "DOWNSTREAM_LOCAL_SUBJECT",
      "DOWNSTREAM_LOCAL_URI_SAN",
      "DOWNSTREAM_LOCAL_DNS_SAN",
    ],
    "the value itself, because hosts have different environments": ["ENVIRONMENT"],
    "`outputClaimToHeaders` in a RequestAuthentication, if you want a claim: Envoy filters do not run here":
      ["DYNAMIC_METADATA", "FILTER_STATE", "PER_REQUEST_STATE"],
    "the labels themselves, in the destination of each subset": [
      "UPSTREAM_METADATA",
      "CLUSTER_METADATA",
    ],
  }).flatMap(([instead, names]) => names.map((name) => [name, instead])),
);
/** Operators whose argument is a time format. */
const TIMES = ["START_TIME", "DOWNSTREAM_PEER_CERT_V_START", "DOWNSTREAM_PEER_CERT_V_END"];
const OF_HEADERS = ["REQ", "REQUEST_HEADER", "RESP", "RESPONSE_HEADER"];
const PARAM = /^[^%&=#\s]+$/;
const HEADER_OR_OTHER = /^:?[!#$%&'*+\-.^_`|~0-9A-Za-z]+(?:\?:?[!#$%&'*+\-.^_`|~0-9A-Za-z]+)?$/;

const ROUTE_OPERATORS = ["ROUTE_NAME", "UPSTREAM_CLUSTER"];

/** The message that gets the header. A `check` is an ext_authz request. */
type Message = "request" | "response" | "check";

/** Returns why the operator is invalid here, or undefined if it is valid. */
function operatorReason({ name, argument }: Operator, message: Message): string | undefined {
  const written = `\`%${name}%\``;
  if (message === "check" && [...ROUTE_OPERATORS, ...RESPONSE_OPERATORS].includes(name))
    return `has ${written}, which has no value yet when the request is checked: remove it`;
  if (message === "request" && RESPONSE_OPERATORS.includes(name))
    return `has ${written}, which is available only for responses: write it in headers.response`;
  const instead = ALTERNATIVES.get(name);
  if (instead !== undefined) return `has ${written}, which is not supported: write ${instead}`;
  if (![...REQUEST_OPERATORS, ...RESPONSE_OPERATORS].includes(name))
    return `has ${written}, which is not supported yet; known are ${REQUEST_OPERATORS.join(", ")} and, in responses, ${RESPONSE_OPERATORS.join(", ")}`;
  if (name === "QUERY_PARAM")
    return PARAM.test(argument)
      ? undefined
      : `has ${written} without a parameter: write %${name}(NAME)%`;
  if (OF_HEADERS.includes(name))
    return HEADER_OR_OTHER.test(argument)
      ? undefined
      : `has ${written} without a header: write %${name}(NAME)%`;
  const unknown = TIMES.includes(name) ? unknownTimeSpecifier(argument) : argument;
  return unknown ? `has ${written} with \`${unknown}\`, which is not supported there` : undefined;
}

/** Schema of a header value that may contain operators. */
export const headerFormat = (message: Message) =>
  headerText.check(
    across((value, report) => {
      const operators = operatorsIn(value);
      if (operators === undefined)
        report(
          "has a `%` that starts no operator such as %REQ(NAME)%: write `%%` for a literal percent sign",
        );
      for (const one of operators ?? []) {
        const reason = operatorReason(one, message);
        if (reason !== undefined) report(reason);
      }
    }),
  );
