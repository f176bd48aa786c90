// Recognizes the differences that docs/reference/differences-from-istio.md lists. The page's header
// tables need no code. Each other row has a predicate here, under the text of its first cell.
import { readFileSync } from "node:fs";
import { readRows } from "#test/support/base/table-sections.ts";
import { type Message, valuesOf } from "./call.ts";
import { type Comparison, type Difference, headerText } from "./compare.ts";
import { sendsMtlsToDisabledPort } from "./workloads/proxies.ts";

type Predicate = (difference: Difference, comparison: Comparison) => boolean;

const PAGE = new URL("../../docs/reference/differences-from-istio.md", import.meta.url);
const rows = readRows(readFileSync(PAGE, "utf8")).map(({ row }) => row);

/** The page's rows by title. `sequences.test.ts` shows those that take more than one call. */
export const LISTED = rows.flatMap((row) => row["Difference"] ?? []);

const headersIn = (column: string): string[] =>
  rows.flatMap((row) => row[column]?.match(/[a-z-]+/g) ?? []);

/** The agent must have forwarded the header as it was sent. */
const unchanged = (
  subject: string,
  name: string,
  sent: (one: Comparison) => readonly Message[],
): [string, Predicate] => [
  name,
  (difference, comparison) =>
    difference.subject === `${subject} ${name}` &&
    (difference.ours === "-" ||
      sent(comparison).some((message) => headerText(message, name) === difference.ours)),
];

const HEADERS: readonly [string, Predicate][] = [
  ...headersIn("Request header that only Istio changes").map((name) =>
    unchanged("request header", name, ({ call }) => [call.request]),
  ),
  ...headersIn("Response header that only Istio changes").map((name) =>
    unchanged("response header", name, ({ call }) =>
      call.responses.filter((one) => typeof one !== "string"),
    ),
  ),
  ...headersIn("Header with another value").map((name): [string, Predicate] => [
    name,
    ({ subject }) => subject.endsWith(` header ${name}`),
  ]),
];

const sent = ({ call }: Comparison, name: string): string => valuesOf(call.request, name).join();
const pathOf = ({ call }: Comparison): string => call.request.start.split(/[ ?]/)[1] ?? "";
const isOutcome = ({ subject }: Difference): boolean => subject === "outcome";
const isHeader = ({ subject }: Difference, ...names: string[]): boolean =>
  names.some((name) => subject.endsWith(` header ${name}`));
const isBody = (difference: Difference): boolean =>
  difference.subject === "response body" || isHeader(difference, "content-type", "grpc-message");
const hasSameAttempts = ({ ours, envoy }: Comparison): boolean =>
  ours.requests.length === envoy.requests.length;
const isOwnResponse = ({ ours, envoy }: Comparison): boolean =>
  ours.requests.length + envoy.requests.length === 0;
const grpcStatusOf = (message: Message): string => valuesOf(message, "grpc-status").join();
const isUpgrade = (one: Comparison): boolean => sent(one, "upgrade") !== "";
const isTranslated = (one: Comparison): boolean =>
  one.call.port === 9091 && sent(one, "content-type").startsWith("application/grpc-web");

/** The app's response to the agent's last attempt. */
function lastResponse({ call, ours }: Comparison): Message | "reset" | "nothing" | undefined {
  const attempts = ours.requests.filter(({ destination }) =>
    destination.startsWith(call.service),
  ).length;
  return attempts === 0 ? undefined : (call.responses[attempts - 1] ?? call.responses.at(-1));
}
const isProxyError = (one: Comparison): boolean =>
  typeof lastResponse(one) !== "object" &&
  (Number(one.ours.response.start) >= 400 || grpcStatusOf(one.ours.response) !== "");

/** For the sections of test/decisions that exist to show a difference. */
const inSections =
  (...sections: string[]): Predicate =>
  (difference, { call }) =>
    isOutcome(difference) && sections.some((section) => call.name.endsWith(section));
const denies =
  (predicate: Predicate): Predicate =>
  (difference, one) =>
    one.ours.requests.length === 0 && predicate(difference, one);

/** For the scenario of this title in an examples.ts, with exactly these statuses. */
const example = (title: string, ours: string, envoy: string): { [title: string]: Predicate } => ({
  [title]: (difference, comparison) =>
    isOutcome(difference) &&
    comparison.call.name === title &&
    comparison.ours.response.start === ours &&
    comparison.envoy.response.start === envoy,
});

/** The authorizer echoes each check. These parts of it differ, or vary between runs. */
const CHECK_DETAILS = [
  /X-(Request-Id|Envoy-Internal|Envoy-Expected-Rq-Timeout-Ms):\[.*?\]/g,
  /headers:\{key:"x-(request-id|forwarded-(for|client-cert))" +value:"(\\.|[^"])*"\}/g,
  /time:\{.*?\}|\bid:"\w+"|\bsize:\d+|port_value:40000|address:"(10\.0\.0\.2|127\.0\.0\.1)"/g,
  /principal:"[^"]*\/sa\/server"/g,
  / /g,
];
const withoutCheckDetails = (text: string): string =>
  CHECK_DETAILS.reduce((rest, detail) => rest.replace(detail, ""), text);

export const PREDICATES: { readonly [title: string]: Predicate } = {
  "Host of another service": (difference, one) =>
    isOutcome(difference) &&
    one.direction === "outbound" &&
    one.call.protocol === "HTTP/1.1" &&
    !sent(one, "host").toLowerCase().startsWith(one.call.service),
  "Unmatched server name": (difference, { direction, call }) =>
    direction === "outbound" && call.protocol === "TLS" && difference.ours === "closed after []",
  "Bytes outside ASCII in a query": (difference, { call }) =>
    difference.envoy === "closed after []" && /\?.*[\x80-\xff]/.test(call.request.start),
  "Invalid request target": (difference, { call, envoy }) =>
    isOutcome(difference) &&
    [call.request, ...envoy.requests].some(({ start }) =>
      /^[^?]*(#|%(?![0-9a-f]{2}))/i.test(start),
    ),
  "OPTIONS *": (difference, { call }) =>
    isOutcome(difference) && call.request.start === "OPTIONS *",
  "Unencoded characters in a path": ({ subject, ours, envoy }) =>
    subject === "request line" && ours === decodeURI(envoy) && !ours.includes("%"),
  "Path that nothing reads": ({ subject, ours }, one) =>
    (subject === "request line"
      ? ours === one.call.request.start
      : / header (location|x-made)$/.test(subject) && ours.includes(pathOf(one))) &&
    /[%\\]|\/\./.test(pathOf(one)) &&
    !/normalization\W+(BASE|MERGE|DECODE)/.test(one.yaml),
  "Rewrite without a leading slash": ({ subject, ours, envoy }) =>
    subject === "request line" && ours === envoy.replace(" ", " /"),
  "Default port in a redirect": (difference, { yaml }) =>
    isHeader(difference, "location") &&
    /derivePort|port: 80\b/.test(yaml) &&
    difference.ours === difference.envoy.replace(/:\d+\//, "/"),
  "Fragment in a redirect": ({ ours, envoy }) => ours === envoy.replace(/(#.*)(\?.*)/, "$2$1"),
  "Location of a direct response": (difference, one) =>
    isHeader(difference, "location") &&
    difference.ours === "-" &&
    one.ours.response.start === "201",
  "CORS on a route's own response": (difference, one) =>
    isOwnResponse(one) &&
    /corsPolicy/.test(one.yaml) &&
    (one.envoy.response.start.startsWith("3") ||
      (/directResponse/.test(one.yaml) && !/"fault"|"gone"| fault:|subset: gone/.test(one.yaml))) &&
    (difference.subject.includes(" access-control-") ||
      (difference.ours === "200 after []" && sent(one, "access-control-request-method") !== "")),
  "Empty CORS header": (difference) =>
    isHeader(difference, "access-control-allow-headers") &&
    difference.ours === "-" &&
    difference.envoy === "",
  "gRPC fault for another client": (difference, one) =>
    /grpcStatus/.test(one.yaml) &&
    difference.envoy === "200 after []" &&
    isOwnResponse(one) &&
    valuesOf(one.ours.response, "content-length").join() === String("fault filter abort".length),
  "Operators in header values": (difference, one) =>
    isHeader(difference, "x-way", "x-took") ||
    (isHeader(difference, "x-asked", "x-answer") && /\b0\b/.test(difference.envoy)) ||
    (isHeader(difference, "x-made") &&
      /x-user\)/.test(one.yaml) &&
      valuesOf(one.call.request, "x-user").length > 1),
  "Mirror of an upgrade": (difference, one) =>
    isOutcome(difference) &&
    isUpgrade(one) &&
    difference.ours.replace(/ v\d/g, "") === difference.envoy.replace(/ratings:\d+, | v\d/g, ""),
  "Hop-by-hop headers of an upgrade": ({ subject, ours }, one) =>
    (isUpgrade(one) &&
      ours === "-" &&
      /^request header (te|keep-alive|proxy-connection)$/.test(subject)) ||
    (isUpgrade(one) &&
      subject === "request header x-one" &&
      sent(one, "connection").includes("x-one")),
  "App that declines an upgrade": ({ subject }, one) =>
    isUpgrade(one) &&
    one.ours.requests.length > 0 &&
    one.ours.response.start !== "101" &&
    one.envoy.response.body === "" &&
    /^(response|interim) /.test(subject),
  "Text of an error": (difference, one) =>
    isBody(difference) &&
    isProxyError(one) &&
    !/^(text|fault filter abort)$/.test(one.envoy.response.body),

  "Route's own response to gRPC": (difference, one) =>
    isOwnResponse(one) &&
    sent(one, "content-type") === "application/grpc" &&
    Number(one.ours.response.start) < 400 &&
    grpcStatusOf(one.ours.response) === "" &&
    (isOutcome(difference) || isBody(difference) || isHeader(difference, "grpc-status")),
  "Proxy's error for gRPC-Web": (difference, one) =>
    isTranslated(one) &&
    hasSameAttempts(one) &&
    typeof lastResponse(one) !== "object" &&
    (isOutcome(difference)
      ? one.ours.response.start === "200" && Number(one.envoy.response.start) >= 400
      : isBody(difference) || isHeader(difference, "grpc-status")),
  "App's plain response to gRPC-Web": (difference, one) => {
    const response = lastResponse(one);
    const isPlain = typeof response === "object" && valuesOf(response, "content-type").length === 0;
    return (
      isTranslated(one) && isPlain && (isBody(difference) || isHeader(difference, "grpc-status"))
    );
  },
  "gRPC status without a gRPC request": (difference, one) =>
    isOutcome(difference) &&
    sent(one, "content-type") === "" &&
    grpcStatusOf(one.ours.response) !== "" &&
    one.ours.requests.length < one.envoy.requests.length,
  "Timeout of a retry": (difference, { envoy }) =>
    isHeader(difference, "grpc-timeout") &&
    envoy.requests.length > 1 &&
    Number.parseInt(difference.envoy, 10) < Number.parseInt(difference.ours, 10),

  "Host of another TLS server": ({ ours, envoy }, comparison) =>
    ours === "421 after []" &&
    envoy === "404 after []" &&
    !sent(comparison, "host").toLowerCase().startsWith(comparison.call.service),
  ...example("Order of exported VirtualServices", "200", "418"),
  ...example("TLS servers that share a host", "200", "closed"),
  ...example("TCP servers that share a port", "TCP", "closed"),
  ...example("Hosts of a passthrough server", "closed", "TLS"),
  ...example("Source of a TCP or TLS rule", "closed", "TCP"),
  ...example("Redirect of a host without routes", "301", "404"),

  ...example("Several providers", "200", "403"),
  ...example("Plug-in next to the RBAC filter", "403", "418"),
  "CUSTOM on a TCP port": ({ ours }, { call, yaml }) =>
    call.protocol === "TCP" && ours === "closed after []" && yaml.includes('"CUSTOM"'),
  "Details of a check": (difference) =>
    isHeader(difference, "x-ext-authz-check-received") &&
    withoutCheckDetails(difference.ours) === withoutCheckDetails(difference.envoy),
  "mTLS to a port in the mode DISABLE": ({ envoy }, comparison) =>
    envoy.startsWith("closed after") && sendsMtlsToDisabledPort(comparison),

  "cluster.local": (difference, { yaml, call }) =>
    isOutcome(difference) &&
    /trustDomain.*cluster\.local|cluster\.local\S*\*/i.test(yaml) &&
    /TCP|trust-?domain|\/allow|\/namespace/.test(`${call.protocol} ${call.request.start}`),
  "`targetRefs` to a service": denies(
    inSections("Policies for a service", "Policies for a ServiceEntry"),
  ),
  "connection.sni": inSections("connection-sni"),
  "Spellings of a host": (difference, one) =>
    isOutcome(difference) &&
    (/\.(:\d+)?$/.test(sent(one, "host")) ||
      inSections("the same as a condition")(difference, one)),
  "Spellings of a percent-encoding": inSections("Spellings of a percent-encoded path"),
  "Readings of a path": denies(
    (difference, one) =>
      inSections("Readings of a path")(difference, one) ||
      (isOutcome(difference) &&
        one.ours.response.start === "403" &&
        /\/\/|%|;|[A-Z]|.\/$/.test(pathOf(one))),
  ),
  "Remaining dot segment": (difference, { ours }) =>
    isOutcome(difference) && ours.response.body.startsWith("path_dot_segment"),
  "Port of a host": denies(
    (difference, one) =>
      inSections("Port of a host")(difference, one) ||
      (isOutcome(difference) &&
        one.ours.response.start === "403" &&
        (/:\d+$/.test(sent(one, "host")) || /"server:(\*|\d+)"/.test(one.yaml))),
  ),
  "HEAD requests": denies(inSections("HEAD requests")),
  "Booleans and numbers in claims": (difference, one) =>
    inSections("Request principal and claim patterns")(difference, one) &&
    ["/level", "/vip"].includes(pathOf(one)),
  "Spellings of a header's name": denies(inSections("Spellings of a header's name")),
  "`STRICT` path normalization": denies(
    inSections("TestNormalization: STRICT", "STRICT allows one spelling of each path"),
  ),
  "Repeated headers in a condition": denies(
    inSections(
      "Headers that are empty, or sent twice",
      "Each line of a repeated header counts against a request",
    ),
  ),
  remoteIpBlocks: inSections("Without trusted proxies, x-forwarded-for is ignored"),
  "Token syntax": (difference, one) =>
    one.call.name.endsWith("authn-only") &&
    (difference.ours === "401 after []" ||
      (sent(one, "authorization").startsWith("bearer") &&
        isHeader(difference, "authorization", "x-test-payload"))),
};

const EXPLANATIONS = [
  ...HEADERS,
  ...Object.entries(PREDICATES).filter(([title]) => LISTED.includes(title)),
];

/** Every header and title that a single call can show. */
export const EXPLAINED = EXPLANATIONS.map(([title]) => title);

/** Returns the header or the title of the page's row. Undefined if the page lacks the difference. */
export const explanationOf = (comparison: Comparison, difference: Difference): string | undefined =>
  EXPLANATIONS.find(([, explains]) => explains(difference, comparison))?.[0];
