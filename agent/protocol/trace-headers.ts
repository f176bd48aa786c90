// The names of the trace propagation headers, in W3C and B3 formats.
import type { RequestHead } from "./http1/head.ts";

export const B3_NAMES = [
  "x-b3-traceid",
  "x-b3-spanid",
  "x-b3-parentspanid",
  "x-b3-sampled",
  "x-b3-flags",
];
export const TRACE_HEADERS = ["traceparent", "tracestate", "b3", ...B3_NAMES];

/**
 * Limits the value, so that a client cannot make an ext_authz check too long to send to a provider
 * that fails open. W3C requires support for 512 characters of `tracestate`.
 */
const VALUE = /^[\x20-\x7e]{1,512}$/;

/**
 * Returns the trace headers for a request that the agent makes on behalf of this one. Repeated and
 * oversized headers are omitted.
 */
export const traceFieldsOf = (head: RequestHead): (readonly [name: string, value: string])[] =>
  TRACE_HEADERS.flatMap((name) => {
    const at = head.find(name);
    const value = at < 0 || head.find(name, at + 1) >= 0 ? "" : head.value(at);
    return VALUE.test(value) ? [[name, value] as const] : [];
  });
