// The HTTP form of ext_authz: the provider receives a request modelled on the original. 200 allows
// the request and 5xx is a failure. Any other response, including 204, is a denial and is sent to
// the client.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/extensions/filters/http/ext_authz/v3/ext_authz.proto
import { err, ok, type Result } from "#agent/base/result.ts";
import {
  type Check,
  type CheckResult,
  type Field,
  isEditable,
  isFieldValue,
  lowerCaseName,
  PARTIAL_BODY,
  valueIn,
} from "./check.ts";
import { CUT, type Reply } from "./reply.ts";

/** Lower-case header names: exact, `prefix*` or `*suffix`. */
export type NamePatterns = readonly string[];

/** The settings of Istio's envoyExtAuthzHttp. */
export interface HttpForm {
  readonly pathPrefix: string;
  readonly includedHeaders: NamePatterns;
  readonly added: readonly Field[];
  readonly toUpstreamOnAllow: NamePatterns;
  readonly toClientOnAllow: NamePatterns;
  /** Empty means all headers. */
  readonly toClientOnDeny: NamePatterns;
}

/** Envoy always includes this header, because most providers need it. */
const ALWAYS_INCLUDED = "authorization";

/** Builds the check request's head. `host` is used if the client sent none. */
export function httpCheckOf(
  check: Omit<Check, "source" | "destination" | "wallMs">,
  form: HttpForm,
  host: string,
): string {
  const { head, target, fields, body, trace = [], added = form.added } = check;
  const authority = head.authority || host;
  let text = `${head.method} ${form.pathPrefix}${target} HTTP/1.1\r\nhost: ${authority}\r\n`;
  const isAdded = (name: string): boolean => form.added.some(([one]) => one === name);
  for (const { name, value } of fields) {
    const isIncluded = name === ALWAYS_INCLUDED || isNamed(name, form.includedHeaders);
    if (!isIncluded || !isEditable(name) || isAdded(name)) continue;
    if (name === "accept-encoding") continue; // the agent must be able to read the response
    text += `${name}: ${valueIn(head, value)}\r\n`;
  }
  for (const [name, value] of trace)
    if (!isNamed(name, form.includedHeaders) && !isAdded(name)) text += `${name}: ${value}\r\n`;
  for (const [name, value] of added) text += `${name}: ${value}\r\n`;
  if (body !== undefined) text += `${PARTIAL_BODY}: ${body.isPartial}\r\n`;
  return `${text}content-length: ${body?.content.length ?? 0}\r\n`;
}

const REMOVED = "x-envoy-auth-headers-to-remove";
/** We request no content encoding. A body that has one is not text and is dropped. */
const CODING = "content-encoding";
/** Sent to the client in addition to the configured headers. */
const ALWAYS_ON_DENY = ["www-authenticate", "location"];

export function readHttpResult(
  { head, content, isWhole }: Reply,
  form: HttpForm,
): Result<CheckResult, string> {
  const { status } = head;
  if (status >= 500 || status < 200) return err(`responded with ${status}`);
  // A truncated denial is still a denial. An error would let the request pass if the provider fails
  // open.
  if (status === 200 && !isWhole) return err(CUT);
  const names: string[] = [];
  for (let i = 0; i < head.fieldCount; i++) names.push(lowerCaseName(head, i));
  const matching = (patterns: NamePatterns): Field[] => usableFields(head, names, patterns);
  const named = (patterns: NamePatterns): Field[] =>
    matching(patterns).filter(([name]) => name !== REMOVED);
  if (status !== 200) {
    const { toClientOnDeny } = form;
    const forwarded = toClientOnDeny.length === 0 ? ["*"] : [...toClientOnDeny, ...ALWAYS_ON_DENY];
    const isCoded = matching([CODING]).length > 0;
    return ok({
      is: "denied",
      status,
      fields: named(forwarded).filter(([name]) => name !== CODING),
      body: isCoded || !isWhole ? "" : decoder.decode(content),
    });
  }
  const remove = matching([REMOVED])
    .flatMap(([, value]) => value.toLowerCase().split(","))
    .map((name) => name.trim());
  return ok({
    is: "allowed",
    request: { set: named(form.toUpstreamOnAllow), add: [], remove: remove.filter(isEditable) },
    append: [],
    response: { set: [], add: named(form.toClientOnAllow), remove: [] },
  });
}

/** Decodes and validates only the fields that match. */
function usableFields(
  head: Reply["head"],
  names: readonly string[],
  patterns: NamePatterns,
): Field[] {
  const fields: Field[] = [];
  for (let i = 0; i < names.length; i++) {
    const name = names[i] as string;
    if (head.dropped[i] !== 0 || !isNamed(name, patterns) || !isEditable(name)) continue;
    if (isFieldValue(head.value(i))) fields.push([name, head.value(i)]);
  }
  return fields;
}

const decoder = new TextDecoder();

export const isNamed = (name: string, patterns: NamePatterns): boolean =>
  patterns.some((pattern) => {
    if (pattern.endsWith("*")) return name.startsWith(pattern.slice(0, -1));
    return pattern.startsWith("*") ? name.endsWith(pattern.slice(1)) : name === pattern;
  });
