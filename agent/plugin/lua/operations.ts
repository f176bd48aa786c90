// The host's operations, on which interpreter/stream.lua builds Envoy's stream API. Arguments and
// results are strings. The error messages are Envoy's.

import { NO_BYTES, readLatin1 } from "#agent/base/bytes.ts";
import { readName, readPairs, writePairs } from "#agent/plugin/header-pairs.ts";
import type { HeaderMap } from "#agent/plugin/plugin.ts";
import type { GuestMemory } from "#agent/plugin/sandbox/guest-memory.ts";
import type { Vm } from "#agent/plugin/vm.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import type { Awaited, Handler } from "./lua-stream.ts";

export const YIELD = Symbol("yield");
/** Undefined is no value, which Lua treats as false. Every string is true. */
export type Outcome = string | Uint8Array | undefined | typeof YIELD | { readonly error: string };

export const UNSUPPORTED = "is not available in Ironmesh";

interface Call {
  readonly vm: Vm & { callTarget: { cluster: string; timeoutMs: number } };
  readonly memory: GuestMemory;
  readonly handler: Handler;
  /** 1 selects the trailers, or an asynchronous call. */
  readonly target: number;
  readonly a: number;
  readonly aLength: number;
  readonly b: number;
  readonly bLength: number;
}

/** These also work at a script's top level. */
export const GLOBAL_OPERATIONS: Record<
  string,
  (vm: Vm, target: number, at: number, length: number) => Outcome
> = {
  log: (vm, level, at, length) =>
    void vm.deps.telemetry.log(level, vm.sandbox.memory.view(at, length)),
  now: (vm) => String(Math.floor(vm.deps.clock.wallMs())),
  uptime: (vm) => String(Math.floor(vm.deps.clock.nowMs())),
  base64Escape: (vm, _, at, length) => btoa(vm.sandbox.memory.string(at, length)),
  unsupported: (vm, _, at, length) => ({
    error: `${vm.sandbox.memory.string(at, Math.min(length, 100))} ${UNSUPPORTED}`,
  }),
};

const METADATA = "dynamic_metadata\0";
const FAILED_CALL: readonly HeaderField[] = [[":status", "503"]];
const TOO_MANY_HEADERS = { error: `a header table of this size ${UNSUPPORTED}` };

export const STREAM_OPERATIONS: Record<string, (call: Call) => Outcome> = {
  get(call) {
    const values = valuesOf(call);
    return values.length > 1 ? values.join(",") : values[0];
  },
  getAtIndex: (call) => valuesOf(call)[integerOf(second(call))],
  count: (call) => String(valuesOf(call).length),
  entries: (call) => mapOf(call)?.serialize() ?? writePairs([]),
  add: (call) => change(call, "add"),
  replace: (call) => change(call, "set"),
  remove: (call) => change(call, "remove"),
  setReasonPhrase: ({ vm }) => void vm.deps.telemetry.unsupported("setHttp1ReasonPhrase"),

  awaitBody({ handler }) {
    if (handler.hasSeenBody && !handler.isBuffered)
      return {
        error: `cannot call body() after body ${handler.isEnd ? "has been streamed" : "streaming has started"}`,
      };
    handler.isBuffered = true;
    return handler.isEnd ? undefined : suspend(handler, "body");
  },
  beginChunks: ({ handler }) =>
    handler.hasSeenBody
      ? { error: "cannot call bodyChunks after body processing has begun" }
      : undefined,
  awaitChunk: ({ handler }) => (handler.isEnd ? "end" : suspend(handler, "chunk")),
  awaitTrailers: ({ handler }) => (handler.isEnd ? undefined : suspend(handler, "trailers")),
  hasBody: ({ handler }) => (handler.hasBody ? "true" : undefined),
  hasTrailers: ({ handler }) => handler.stream.host.trailers(handler.direction) && "true",
  bodyLength: ({ handler }) => String(bodyOf(handler).length),
  getBytes(call) {
    const body = bodyOf(call.handler);
    const [start, length] = [integerOf(first(call)), integerOf(second(call))];
    if (start >= 0 && length >= 0 && start + length <= body.length)
      return body.subarray(start, start + length);
    return { error: "index/length must be >= 0 and (index + length) must be <= buffer size" };
  },
  setBytes({ handler, memory, a, aLength }) {
    handler.hasBody = true;
    handler.stream.setBody(handler.direction, memory.view(a, aLength).slice());
    return undefined;
  },

  property: (call) => call.handler.stream.host.property(first(call))?.toString(),
  metadata({ handler }) {
    const entries = [...handler.stream.host.metadata].filter(([key]) => key.startsWith(METADATA));
    return writePairs(
      entries.map(([key, value]) => [
        key.slice(METADATA.length),
        readLatin1(value, 0, value.length),
      ]),
    );
  },
  setMetadata: (call) =>
    void call.handler.stream.setMetadata(METADATA + first(call), secondBytes(call)),

  respond,
  setCallTarget(call) {
    const timeoutMs = integerOf(second(call));
    if (!(timeoutMs >= 0)) return { error: "http call timeout must be >= 0" };
    call.vm.callTarget = { cluster: first(call), timeoutMs };
    return undefined;
  },
  httpCall,
  callHeaders: ({ handler }) => writePairs(handler.callResponse?.headers ?? FAILED_CALL),
  callBody({ handler }) {
    const body = handler.callResponse?.body ?? "upstream failure";
    return body.length === 0 ? undefined : body;
  },
};

const first = ({ memory, a, aLength }: Call): string => memory.string(a, aLength);
const second = ({ memory, b, bLength }: Call): string => memory.string(b, bLength);
const secondBytes = ({ memory, b, bLength }: Call): Uint8Array => memory.view(b, bLength).slice();
const integerOf = (text: string): number => Math.trunc(Number(text));

const bodyOf = ({ hasBody, stream, direction }: Handler): Uint8Array =>
  hasBody ? stream.host.body(direction) : NO_BYTES;

const mapOf = ({ handler: { stream, direction }, target }: Call): HeaderMap | undefined =>
  target === 0 ? stream.host.headers(direction) : stream.host.trailers(direction);

const valuesOf = (call: Call): readonly string[] =>
  mapOf(call)?.values(readName(call.memory, call.a, call.aLength)) ?? [];

function change(call: Call, method: "add" | "set" | "remove"): Outcome {
  if (call.target === 0 && call.handler.haveHeadersPassed)
    return { error: "header map can no longer be modified" };
  const name = readName(call.memory, call.a, call.aLength);
  if (!mapOf(call)?.[method](name, second(call))) call.vm.deps.telemetry.rejectedHeader(name);
  return undefined;
}

function suspend(handler: Handler, until: Awaited): Outcome {
  handler.state = until;
  return YIELD;
}

function respond(call: Call): Outcome {
  const { handler } = call;
  if (handler.direction === "response")
    return { error: "respond not currently supported in the response path" };
  if (handler.haveHeadersPassed)
    return { error: "respond() cannot be called if headers have been continued" };
  const fields = readPairs(call.memory, call.a, call.aLength);
  if (fields === undefined) return TOO_MANY_HEADERS;
  const status = Number(fields.find(([name]) => name === ":status")?.[1]);
  if (!Number.isInteger(status) || status < 200 || status > 599)
    return { error: ":status must be between 200-599" };
  const headers = fields.filter(([name]) => name !== ":status");
  handler.stream.respond({ status, headers, body: secondBytes(call) });
  return suspend(handler, "responded");
}

function httpCall(call: Call): Outcome {
  const { vm, handler } = call;
  const headers = readPairs(call.memory, call.a, call.aLength);
  if (headers === undefined) return TOO_MANY_HEADERS;
  const has = (wanted: string): boolean => headers.some(([name]) => name === wanted);
  if (!has(":path") || !has(":method") || !(has(":authority") || has("host")))
    return { error: "http call headers must include ':path', ':method', and ':authority'" };
  const isAwaited = call.target === 0;
  const started = vm.httpCall(
    { ...vm.callTarget, headers, body: secondBytes(call), trailers: [] },
    (response) => {
      if (isAwaited) handler.stream.onCallResponse(handler, response);
    },
  );
  if (started === "unknown_cluster")
    return { error: "http call cluster invalid. Must be configured" };
  // A client can cause the other rejections. An error would let its request continue, so they give a 503.
  handler.callResponse = undefined;
  if (typeof started === "string" || !isAwaited) return undefined;
  handler.cancelCall = started;
  return suspend(handler, "call");
}
