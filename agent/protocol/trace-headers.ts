// The headers that carry a trace, in W3C's and B3's formats.
import type { RequestHead } from "./http1/head.ts";

export const B3_NAMES = [
  "x-b3-traceid",
  "x-b3-spanid",
  "x-b3-parentspanid",
  "x-b3-sampled",
  "x-b3-flags",
];
export const TRACE_HEADERS = ["traceparent", "tracestate", "b3", ...B3_NAMES];

/** A caller must not make a check too long to send, because an authority may fail open. W3C asks for 512 characters of `tracestate`. */
const VALUE = /^[\x20-\x7e]{1,512}$/;

/** The trace headers for a call that the agent makes on behalf of this request. Repeated and oversized ones are left out. */
export const traceFieldsOf = (head: RequestHead): (readonly [name: string, value: string])[] =>
  TRACE_HEADERS.flatMap((name) => {
    const at = head.find(name);
    const value = at < 0 || head.find(name, at + 1) >= 0 ? "" : head.value(at);
    return VALUE.test(value) ? [[name, value] as const] : [];
  });
