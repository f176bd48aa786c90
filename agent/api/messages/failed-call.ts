// Schema of a call in an agent's flight recorder (agent/api/session/recordings.ts).

import * as z from "zod";
import { RECORDED_CHARS_MAX, RECORDED_PATH_CHARS_MAX } from "#agent/api/session/recordings.ts";
import { decisionRecord } from "./decision.ts";
import type { Parsed } from "./parsed.ts";

/** Replaces control and format characters, such as bidirectional overrides, with U+FFFD. */
export const sanitized = (text: string): string => text.replace(/[\p{Cc}\p{Cf}]/gu, "\uFFFD");

const text = z.string().max(RECORDED_CHARS_MAX).transform(sanitized);

const count = z.int().nonnegative();

export const failedCall = z.object({
  /** Stable across this host's responses. */
  id: text,
  /** Time from the call's end to this response, by the host's monotonic clock. */
  agoMs: count,
  protocol: z.enum(["http", "tcp", "udp"]),
  /**
   * Absent: not HTTP, an unparsable head, or a request that was too large to buffer for a retry.
   */
  method: text.optional(),
  path: z.string().max(RECORDED_PATH_CHARS_MAX).transform(sanitized).optional(),
  /** 0: no HTTP, or no response. */
  status: count.max(999),
  grpcStatus: text.optional(),
  /** Envoy's response flags, and its details. */
  flags: z.string().regex(/^[A-Z,-]{1,32}$/),
  details: text.optional(),
  transportFailure: text.optional(),
  durationMs: count,
  attempts: count.optional(),
  route: text.optional(),
  /** `ADDRESS:PORT` of the last endpoint that was tried. */
  endpoint: text.optional(),
  requestId: text.optional(),
  /** Set only for a sampled request. */
  traceId: z
    .string()
    .regex(/^[0-9a-f]{32}$/)
    .optional(),
  decision: decisionRecord.optional(),
});
/**
 * A request, connection or flow that failed or was denied. It holds no query, no body, and no
 * header except `x-request-id`.
 */
export type FailedCall = Parsed<typeof failedCall>;
