// Envoy's CheckResponse (envoy/service/auth/v3/external_auth.proto). What cannot be done exactly as the authority says is refused, never
// left out: it may be what the request was let through for.
import { err, ok, type Result } from "../../base/result.ts";
import { ProtobufReader } from "../protobuf/reader.ts";
import { type CheckResult, type Field, isEditable, isFieldValue, NO_EDITS } from "./check.ts";

/** Fields in one answer. */
const EDITS_MAX = 256;
const FORBIDDEN = 403;

export function readCheckResponse(bytes: Uint8Array): Result<CheckResult, string> {
  const reader = new ProtobufReader(bytes);
  let code: number | undefined;
  let denied: Denied | undefined;
  let allowed: Allowed | undefined;
  while (reader.next()) {
    if (reader.field === 1) code = numberIn(reader, 1);
    else if (reader.field === 2) denied = readDenied(reader);
    else if (reader.field === 3) allowed = readAllowed(reader);
  }
  if (reader.isBroken) return err("is no CheckResponse");
  if ((code ?? 0) !== 0)
    return ok(deniedResult(denied ?? { status: FORBIDDEN, headers: [], body: "" }));
  // Envoy lets both pass: it looks at the code alone, and 0 is its default.
  if (denied !== undefined) return err("has a denied_response and status OK");
  if (code === undefined && allowed === undefined) return err("is empty");
  return allowedResult(allowed);
}

/** HeaderValueOption, with what `append` and `append_action` say. */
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

/** Field `wanted` of the message at hand, a whole number; 0: absent. */
function numberIn(outer: ProtobufReader, wanted: number): number {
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

function readField(outer: ProtobufReader): Field {
  const reader = outer.message();
  let name = "";
  let value = "";
  while (reader.next()) {
    if (reader.field === 1) name = reader.text().toLowerCase();
    // `raw_value` is the other way to write it.
    else if (reader.field === 2 || reader.field === 3) value = reader.text();
  }
  outer.join(reader);
  return [name, value];
}

/** However odd its words are, it is a denial: an authority that fails open must not let pass what it denied. */
function deniedResult({ status, headers, body }: Denied): CheckResult {
  const fields = headers
    .map(({ field }) => field)
    .filter(([name, value]) => isEditable(name) && isFieldValue(value))
    .slice(0, EDITS_MAX);
  return { is: "denied", status: status < 200 || status > 599 ? FORBIDDEN : status, fields, body };
}

/** HeaderAppendAction OVERWRITE_IF_EXISTS_OR_ADD. The odd ones hang on whether the field is there. */
const SET = 2;

function allowedResult(allowed: Allowed | undefined): Result<CheckResult, string> {
  if (allowed === undefined) return ok(PASSED);
  const { headers, remove, response, setQuery, removeQuery } = allowed;
  if (setQuery.length + removeQuery.length > EDITS_MAX)
    return err(`changes more than ${EDITS_MAX} query parameters`);
  const wrong = unusable([...headers, ...response]);
  if (wrong !== undefined) return err(wrong);
  const forbidden = [...headers, ...response].find(({ field: [name] }) => !isEditable(name));
  if (forbidden !== undefined) return err(`changes ${forbidden.field[0]}, which it may not`);
  const conditional = response.find(({ append, action }) => append === undefined && action % 2 > 0);
  if (conditional !== undefined)
    return err(`adds ${conditional.field[0]} on a condition, which is not supported yet`);
  const fieldsOf = (options: readonly Option[], isSet: (option: Option) => boolean): Field[] =>
    options.filter(isSet).map(({ field }) => field);
  const isSet = ({ append, action }: Option): boolean =>
    append === undefined ? action === SET : !append;
  return ok({
    is: "allowed",
    // Envoy looks at `append` alone here, and its default is to replace.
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
    ...(setQuery.length + removeQuery.length === 0
      ? {}
      : { query: { set: setQuery, remove: removeQuery } }),
  });
}

const PASSED: CheckResult = { is: "allowed", request: NO_EDITS, append: [], response: NO_EDITS };

function unusable(options: readonly Option[]): string | undefined {
  if (options.length > EDITS_MAX) return `has more than ${EDITS_MAX} headers`;
  const wrong = options.find(({ field: [, value] }) => !isFieldValue(value));
  return wrong && `has a control character in ${wrong.field[0]}`;
}
