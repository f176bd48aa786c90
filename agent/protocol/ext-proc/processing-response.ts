// Parses envoy.service.ext_proc.v3.ProcessingResponse. All texts are binary strings.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/service/ext_proc/v3/external_processor.proto
import { asciiLowerCase, NO_BYTES, readLatin1 } from "#agent/base/bytes.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import {
  BODY_MODES,
  HEADER_MODES,
  type MessageMode,
  type ProcessingMode,
} from "#agent/contracts/filters/ext-proc.ts";
import { ProtobufReader } from "#agent/protocol/protobuf/reader.ts";

export interface HeaderChange {
  readonly operation: "remove" | "set" | "add";
  /** In lower case, and not validated. */
  readonly name: string;
  readonly value: string;
}

/** The response to one part of a message. */
export interface PartResponse {
  readonly is: "headers" | "body" | "trailers";
  readonly direction: "request" | "response";
  readonly changes: readonly HeaderChange[];
  /** CONTINUE_AND_REPLACE. */
  readonly isReplacement?: boolean;
  /** Replaces the bytes that were sent. */
  readonly body?: Uint8Array | undefined;
  /** The next bytes of a full duplex body. */
  readonly streamed?: { readonly bytes: Uint8Array; readonly isEnd: boolean } | undefined;
}

export interface ImmediateResponse {
  readonly is: "immediate";
  readonly status: number;
  readonly changes: readonly HeaderChange[];
  readonly body: Uint8Array;
  readonly grpcStatus: number | undefined;
}

export interface ProcessingResponse {
  readonly action:
    | PartResponse
    | ImmediateResponse
    | { readonly is: "timeout"; readonly ms: number };
  readonly mode: ProcessingMode | undefined;
  /** An encoded Struct. */
  readonly metadata: Uint8Array;
}

/** Fields 1 to 6, alternately of the request and the response. */
const PARTS = ["headers", "headers", "body", "body", "trailers", "trailers"] as const;
const FIELD = { immediate: 7, metadata: 8, mode: 9, timeout: 10 };
/** For all levels of one response. A header takes up to seven. */
const FIELDS_MAX = 4_096;

/** The error completes a sentence about the processor. */
export function parseProcessingResponse(bytes: Uint8Array): Result<ProcessingResponse, string> {
  const state = { fields: 0, isBroken: false };
  const response = new Fields(bytes, state);
  const action = readAction(response);
  const mode = response.has(FIELD.mode) ? readMode(response.message(FIELD.mode)) : undefined;
  const metadata = response.bytes(FIELD.metadata);
  if (state.isBroken) return err("sent a malformed response");
  return action
    ? ok({ action, mode, metadata })
    : err("sent an empty or unsupported kind of response");
}

function readAction(response: Fields): ProcessingResponse["action"] | undefined {
  if (response.has(FIELD.timeout)) {
    const duration = response.message(FIELD.timeout);
    return { is: "timeout", ms: duration.number(1) * 1_000 + duration.number(2) / 1e6 };
  }
  if (response.has(FIELD.immediate)) return readImmediate(response.message(FIELD.immediate));
  const index = PARTS.findIndex((_, i) => response.has(i + 1));
  const is = PARTS[index];
  if (is === undefined) return undefined;
  const direction = index % 2 === 0 ? "request" : "response";
  const inner = response.message(index + 1).message(1);
  return {
    is,
    direction,
    ...(is === "trailers" ? { changes: readChanges(inner) } : readCommon(inner)),
  };
}

function readCommon(common: Fields): Omit<PartResponse, "is" | "direction"> {
  const mutation = common.message(3);
  const streamed = mutation.message(3);
  const clearsBody = mutation.number(2) !== 0;
  return {
    isReplacement: common.number(1) === 1,
    changes: readChanges(common.message(2)),
    body: mutation.has(1) || clearsBody ? mutation.bytes(1) : undefined,
    streamed: mutation.has(3)
      ? { bytes: streamed.bytes(1), isEnd: streamed.number(2) !== 0 }
      : undefined,
  };
}

const readImmediate = (immediate: Fields): ImmediateResponse => ({
  is: "immediate",
  status: Math.max(200, immediate.message(1).number(1)),
  changes: readChanges(immediate.message(2)),
  body: immediate.bytes(3),
  grpcStatus: immediate.has(4) ? immediate.message(4).number(1) : undefined,
});

const textOf = (bytes: Uint8Array): string => readLatin1(bytes, 0, bytes.length);

/** As in Envoy, removals come first, and `append_action` has no effect. */
function readChanges(mutation: Fields): HeaderChange[] {
  const changes = mutation.list(2).map(
    (name): HeaderChange => ({
      operation: "remove",
      name: asciiLowerCase(textOf(name)),
      value: "",
    }),
  );
  for (const option of mutation.messages(1)) {
    if (!option.has(1)) continue;
    const header = option.message(1);
    changes.push({
      operation: option.message(2).number(1) === 0 ? "set" : "add",
      name: asciiLowerCase(textOf(header.bytes(1))),
      // Processors for Envoy before 1.27 write `value` instead of `raw_value`.
      value: textOf(header.bytes(3)) || textOf(header.bytes(2)),
    });
  }
  return changes;
}

function readMode(mode: Fields): ProcessingMode {
  const read = (first: number): MessageMode => ({
    headers: mode.oneOf(first, HEADER_MODES),
    body: mode.oneOf(first + 2, BODY_MODES),
    trailers: mode.oneOf(first + 4, HEADER_MODES),
  });
  return { request: read(1), response: read(2) };
}

/** The fields of one message by number. An absent field has its default value. */
class Fields {
  readonly #values: (readonly [field: number, value: number | Uint8Array])[] = [];
  readonly #state: { fields: number; isBroken: boolean };

  constructor(bytes: Uint8Array, state: { fields: number; isBroken: boolean }) {
    this.#state = state;
    const reader = new ProtobufReader(bytes);
    while (reader.next() && ++state.fields <= FIELDS_MAX)
      this.#values.push([reader.field, reader.hasContent ? reader.content() : reader.number]);
    state.isBroken ||= reader.isBroken || state.fields > FIELDS_MAX;
  }

  has(wanted: number): boolean {
    return this.#values.some(([field]) => field === wanted);
  }

  number(wanted: number): number {
    const value = this.#values.findLast(([field]) => field === wanted)?.[1] ?? 0;
    return typeof value === "number" ? value : this.#reject(0);
  }

  oneOf<T>(field: number, names: readonly [T, ...T[]]): T {
    return names[this.number(field)] ?? this.#reject(names[0]);
  }

  list(wanted: number): Uint8Array[] {
    return this.#values
      .filter(([field]) => field === wanted)
      .map(([, value]) => (typeof value === "number" ? this.#reject(NO_BYTES) : value));
  }

  bytes(field: number): Uint8Array {
    return this.list(field).at(-1) ?? NO_BYTES;
  }

  message(field: number): Fields {
    return new Fields(this.bytes(field), this.#state);
  }

  messages(field: number): Fields[] {
    return this.list(field).map((bytes) => new Fields(bytes, this.#state));
  }

  #reject<T>(placeholder: T): T {
    this.#state.isBroken = true;
    return placeholder;
  }
}
