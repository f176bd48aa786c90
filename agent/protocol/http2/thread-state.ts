// State shared by all HTTP/2 connections of one thread.
import type { Timers } from "#agent/base/clock.ts";
import type { Scratch } from "#agent/base/net/net.ts";
import type { WindowBudget } from "#agent/base/net/window-budget.ts";
import {
  HEAD_LIMITS,
  type HeadLimits,
  LARGE_HEAD_BYTES_MAX,
  RequestHead,
  ResponseHead,
} from "#agent/protocol/http1/head.ts";
import { MessageFacts } from "./frames/field-rules.ts";
import { FrameBuffers } from "./frames/frame-buffers.ts";
import { FieldList } from "./hpack/field-list.ts";
import { NestedInput } from "./nested-input.ts";

/** Both halves of the WebSocket key handshake, which exists only in HTTP/1.1 (RFC 6455 4). */
export interface WebSocketKeys {
  /** Returns a new Sec-WebSocket-Key of 16 random bytes. */
  make(): string;
  /** Returns the Sec-WebSocket-Accept for a key. */
  acceptOf(key: string): string;
}

/** Events are handled one at a time, so the parsing records are shared too. */
export interface Http2Deps {
  /** Runs the task after the current events, before the thread sleeps. */
  soon(task: () => void): void;
  now(): number;
  /** Counts received heads and trailers, because one event may bring many. */
  readonly arrivals: { messages: number };
  readonly timers: Timers;
  readonly budget: WindowBudget;
  /** A staging buffer of at least 16 KiB plus EDIT_HEADROOM. */
  readonly stage: Scratch;
  readonly nested: NestedInput;
  readonly frameBuffers: FrameBuffers;
  readonly fields: FieldList;
  readonly facts: MessageFacts;
  /**
   * Limits for heads that the data plane writes. They exceed those for peers, because it adds
   * fields.
   */
  readonly headLimits: HeadLimits;
  readonly requestHead: RequestHead;
  readonly responseHead: ResponseHead;
  readonly webSocketKeys: WebSocketKeys;
  /** Reports an internal error, which closes the connection. */
  bug(error: unknown): void;
  /** Counts rejected input from a peer. `reason` comes from a small fixed set. */
  count(reason: string): void;
}

/** Twice the amount that agents and routes may add to a head. */
const FIELDS_ADDED_MAX = 128;
const BYTES_ADDED_MAX = 32_768;

/** `headersMax` is the number of fields that a peer may send in a head. */
export const sharedByThread = (
  headersMax: number,
  deps: Pick<
    Http2Deps,
    "soon" | "now" | "arrivals" | "timers" | "budget" | "stage" | "webSocketKeys" | "bug" | "count"
  >,
  fields = new FieldList(headersMax),
): Http2Deps => ({
  ...deps,
  nested: new NestedInput(),
  frameBuffers: new FrameBuffers(deps.budget),
  fields,
  headLimits: {
    ...HEAD_LIMITS,
    headBytesMax: LARGE_HEAD_BYTES_MAX + BYTES_ADDED_MAX,
    headersMax: headersMax + FIELDS_ADDED_MAX,
  },
  facts: new MessageFacts(),
  requestHead: new RequestHead(headersMax + FIELDS_ADDED_MAX),
  responseHead: new ResponseHead(headersMax + FIELDS_ADDED_MAX),
});
