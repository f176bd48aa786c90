// Codec of Envoy's rate limit service (envoy/service/ratelimit/v3/rls.proto), and the x-ratelimit-*
// headers that Envoy derives from its response (draft-ietf-httpapi-ratelimit-headers-03).
import { err, ok, type Result } from "#agent/base/result.ts";
import { type Field, isEditable, isFieldValue } from "./ext-authz/check.ts";
import { numberIn, readField } from "./ext-authz/check-response.ts";
import { ProtobufReader } from "./protobuf/reader.ts";
import type { ProtobufWriter } from "./protobuf/writer.ts";

export const RLS_PATH = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit";
const [OK, OVER_LIMIT] = [1, 2];
/** Indexed by RateLimit.Unit: second, minute, hour, day, month, year, week. */
const UNIT_SECONDS = [0, 1, 60, 3_600, 86_400, 2_592_000, 31_536_000, 604_800];
/** Limits on the headers that a response adds in each direction. */
const FIELDS_MAX = 32;
const FIELD_CHARS_MAX = 16_384;
const STATUSES_MAX = 32;
const QUOTABLE_NAME = /^[ !#-[\]-~]{1,128}$/;

export interface RlsResponse {
  readonly isOverLimit: boolean;
  /** `x-ratelimit-*`. Empty: no descriptor has a limit. */
  readonly limitFields: readonly Field[];
  /** Without invalid and framing headers. */
  readonly responseFields: readonly Field[];
  readonly requestFields: readonly Field[];
  readonly body: string;
}

/** Returns a RateLimitRequest, which is valid until the writer's next use. */
export function writeRlsRequest(
  writer: ProtobufWriter,
  domain: string,
  descriptors: readonly (readonly Field[])[],
): Uint8Array {
  writer.length = 0;
  writer.text(1, domain);
  for (const entries of descriptors) {
    const descriptor = writer.open(2);
    for (const [key, value] of entries) {
      const entry = writer.open(1);
      writer.text(1, key);
      writer.text(2, value);
      writer.close(entry);
    }
    writer.close(descriptor);
  }
  return writer.written;
}

/** Reads a RateLimitResponse. An error is phrased to follow "the provider". */
export function readRlsResponse(bytes: Uint8Array): Result<RlsResponse, string> {
  const reader = new ProtobufReader(bytes);
  const [statuses, toResponse, toRequest]: [Status[], Field[], Field[]] = [[], [], []];
  let [code, body] = [0, ""];
  while (reader.next()) {
    if (reader.field === 1) code = reader.number;
    else if (reader.field === 2 && statuses.length < STATUSES_MAX)
      statuses.push(readStatus(reader));
    else if (reader.field === 3) toResponse.push(readField(reader));
    else if (reader.field === 4) toRequest.push(readField(reader));
    else if (reader.field === 5) body = reader.text();
  }
  if (reader.isBroken || (code !== OK && code !== OVER_LIMIT))
    return err("sent no valid RateLimitResponse");
  return ok({
    isOverLimit: code === OVER_LIMIT,
    limitFields: limitFieldsOf(statuses),
    responseFields: usable(toResponse),
    requestFields: usable(toRequest),
    body,
  });
}

function usable(fields: readonly Field[]): Field[] {
  let chars = 0;
  return fields.slice(0, FIELDS_MAX).filter(([name, value]) => {
    chars += name.length + value.length;
    return chars <= FIELD_CHARS_MAX && isEditable(name) && isFieldValue(value);
  });
}

interface Status {
  limit?: { readonly requests: number; readonly policy: string };
  remaining: number;
  resetSeconds: number;
}

function readStatus(outer: ProtobufReader): Status {
  const reader = outer.message();
  const status: Status = { remaining: 0, resetSeconds: 0 };
  while (reader.next()) {
    if (reader.field === 2) status.limit = readLimit(reader);
    else if (reader.field === 3) status.remaining = reader.number;
    else if (reader.field === 4) status.resetSeconds = numberIn(reader, 1);
  }
  outer.join(reader);
  return status;
}

function readLimit(outer: ProtobufReader): NonNullable<Status["limit"]> {
  const reader = outer.message();
  let [requests, seconds, units, name] = [0, 0, 1, ""];
  while (reader.next()) {
    if (reader.field === 1) requests = reader.number;
    else if (reader.field === 2) seconds = UNIT_SECONDS[reader.number] ?? 0;
    else if (reader.field === 3) name = reader.text();
    else if (reader.field === 4) units = numberIn(reader, 1);
  }
  outer.join(reader);
  const named = QUOTABLE_NAME.test(name) ? `;name="${name}"` : "";
  return { requests, policy: seconds === 0 ? "" : `, ${requests};w=${seconds * units}${named}` };
}

/** Reports the limit with the fewest remaining requests, and lists the windows of all. */
function limitFieldsOf(statuses: readonly Status[]): Field[] {
  const [least] = statuses.filter(({ limit }) => limit).sort((a, b) => a.remaining - b.remaining);
  if (least?.limit === undefined) return [];
  const policies = statuses.map(({ limit }) => limit?.policy ?? "").join("");
  return [
    ["x-ratelimit-limit", `${least.limit.requests}${policies}`],
    ["x-ratelimit-remaining", String(least.remaining)],
    ["x-ratelimit-reset", String(least.resetSeconds)],
  ];
}
