// Parses Envoy's CheckResponse (envoy/service/auth/v3/external_auth.proto). A mutation that cannot
// be applied exactly is an error and is never skipped, because the provider may have allowed the
// request only on that condition.
import { err, ok, type Result } from "#agent/base/result.ts";
import { ProtobufReader } from "#agent/protocol/protobuf/reader.ts";
import { type CheckResult, type Field, isEditable, isFieldValue, NO_EDITS } from "./check.ts";

/** Maximum header or query edits in one response. */
const EDITS_MAX = 256;
const FORBIDDEN = 403;

export function readCheckResponse(bytes: Uint8Array): Result<CheckResult, string> {
  const reader = new ProtobufReader(bytes);
  let code: number | undefined;
  let denied: Denied | undefined;
  let allowed: Allowed | undefined;
  let metadata: Uint8Array | undefined;
  while (reader.next()) {
    if (reader.field === 1) code = numberIn(reader, 1);
    else if (reader.field === 2) denied = readDenied(reader);
    else if (reader.field === 3) allowed = readAllowed(reader);
    else if (reader.field === 4) metadata = Uint8Array.from(reader.content());
  }
  if (reader.isBroken) return err("is not a CheckResponse");
  const result = toResult(code, denied, allowed);
  return result.ok && metadata ? ok({ ...result.value, metadata }) : result;
}

function toResult(
  code: number | undefined,
  denied: Denied | undefined,
  allowed: Allowed | undefined,
): Result<CheckResult, string> {
  if ((code ?? 0) !== 0)
    return ok(deniedResult(denied ?? { status: FORBIDDEN, headers: [], body: "" }));
  // Envoy allows both of these cases, because it checks only the code, whose default is 0.
  if (denied !== undefined) return err("has a denied_response and status OK");
  if (code === undefined && allowed === undefined) return err("is empty");
  return allowedResult(allowed);
}

/** A HeaderValueOption, with its `append` and `append_action`. */
interface Option {
  readonly field: Field;
  readonly append: boolean | undefined;
  readonly action: number;
}
interface Denied {
  readonly status: number;
  readonly headers: readonly Option[];
  readonly body: string;
}
interface Allowed {
  readonly headers: readonly Option[];
  readonly remove: readonly string[];
  readonly response: readonly Option[];
  readonly setQuery: readonly Field[];
  readonly removeQuery: readonly string[];
}

/** Reads the integer field `wanted` of the current message. Returns 0 if it is absent. */
export function numberIn(outer: ProtobufReader, wanted: number): number {
  const reader = outer.message();
  let found = 0;
  while (reader.next()) if (reader.field === wanted) found = reader.number;
  outer.join(reader);
  return found;
}

function readDenied(outer: ProtobufReader): Denied {
  const reader = outer.message();
  const headers: Option[] = [];
  let status = 0;
  let body = "";
  while (reader.next()) {
    if (reader.field === 1) status = numberIn(reader, 1);
    else if (reader.field === 2) headers.push(readOption(reader));
    else if (reader.field === 3) body = reader.text();
  }
  outer.join(reader);
  return { status: status || FORBIDDEN, headers, body };
}

function readAllowed(outer: ProtobufReader): Allowed {
  const reader = outer.message();
  const headers: Option[] = [];
  const remove: string[] = [];
  const response: Option[] = [];
  const setQuery: Field[] = [];
  const removeQuery: string[] = [];
  while (reader.next()) {
    if (reader.field === 2) headers.push(readOption(reader));
    else if (reader.field === 5) remove.push(reader.text().toLowerCase());
    else if (reader.field === 6) response.push(readOption(reader));
    else if (reader.field === 7) setQuery.push(readParameter(reader));
    else if (reader.field === 8) removeQuery.push(reader.text());
  }
  outer.join(reader);
  return { headers, remove, response, setQuery, removeQuery };
}

function readParameter(outer: ProtobufReader): Field {
  const reader = outer.message();
  let name = "";
  let value = "";
  while (reader.next()) {
    if (reader.field === 1) name = reader.text();
    else if (reader.field === 2) value = reader.text();
  }
  outer.join(reader);
  return [name, value];
}

function readOption(outer: ProtobufReader): Option {
  const reader = outer.message();
  let field: Field = ["", ""];
  let append: boolean | undefined;
  let action = 0;
  while (reader.next()) {
    if (reader.field === 1) field = readField(reader);
    else if (reader.field === 2) append = numberIn(reader, 1) !== 0;
    else if (reader.field === 3) action = reader.number;
  }
  outer.join(reader);
  return { field, append, action };
}

/** Reads a HeaderValue. */
export function readField(outer: ProtobufReader): Field {
  const reader = outer.message();
  let name = "";
  let value = "";
  while (reader.next()) {
    if (reader.field === 1) name = reader.text().toLowerCase();
    // Field 3 is `raw_value`, the alternative to `value`.
    else if (reader.field === 2 || reader.field === 3) value = reader.text();
  }
  outer.join(reader);
  return [name, value];
}

/**
 * Always yields a denial, however malformed its details are. An error would let the request pass if
 * the provider fails open.
 */
function deniedResult({ status, headers, body }: Denied): CheckResult {
  const fields = headers
    .map(({ field }) => field)
    .filter(([name, value]) => isEditable(name) && isFieldValue(value))
    .slice(0, EDITS_MAX);
  return { is: "denied", status: status < 200 || status > 599 ? FORBIDDEN : status, fields, body };
}

/**
 * HeaderAppendAction OVERWRITE_IF_EXISTS_OR_ADD. The odd values depend on whether the header
 * exists.
 */
const SET = 2;

function allowedResult(allowed: Allowed | undefined): Result<CheckResult, string> {
  if (allowed === undefined) return ok(PASSED);
  const { headers, remove, response, setQuery, removeQuery } = allowed;
  if (setQuery.length + removeQuery.length > EDITS_MAX)
    return err(`changes more than ${EDITS_MAX} query parameters`);
  const options = headers.concat(response);
  const wrong = unusable(options);
  if (wrong !== undefined) return err(wrong);
  const forbidden = options.find(({ field: [name] }) => !isEditable(name));
  if (forbidden !== undefined) return err(`changes ${forbidden.field[0]}, which is not allowed`);
  const conditional = response.find(({ append, action }) => append === undefined && action % 2 > 0);
  if (conditional !== undefined)
    return err(`adds ${conditional.field[0]} on a condition, which is not supported yet`);
  const fieldsOf = (options: readonly Option[], isSet: (option: Option) => boolean): Field[] =>
    options.filter(isSet).map(({ field }) => field);
  const isSet = ({ append, action }: Option): boolean =>
    append === undefined ? action === SET : !append;
  return ok({
    is: "allowed",
    // Envoy considers only `append` here, and replaces by default.
    request: {
      set: fieldsOf(headers, ({ append }) => append !== true),
      add: [],
      remove: remove.filter(isEditable),
    },
    append: fieldsOf(headers, ({ append }) => append === true),
    response: {
      set: fieldsOf(response, isSet),
      add: fieldsOf(response, (option) => !isSet(option)),
      remove: [],
    },
    query:
      setQuery.length + removeQuery.length === 0
        ? undefined
        : { set: setQuery, remove: removeQuery },
  });
}

const PASSED: CheckResult = { is: "allowed", request: NO_EDITS, append: [], response: NO_EDITS };

function unusable(options: readonly Option[]): string | undefined {
  if (options.length > EDITS_MAX) return `has more than ${EDITS_MAX} headers`;
  const wrong = options.find(({ field: [, value] }) => !isFieldValue(value));
  return wrong && `has a control character in ${wrong.field[0]}`;
}
