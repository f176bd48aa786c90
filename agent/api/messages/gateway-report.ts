// The state of the gateways on one host, as its agent reports it (docs/design/gateways.md).
import * as z from "zod";
import type { Parsed } from "./parsed.ts";

const text = z.string().max(1_024);
/** The agent shortens longer lists. */
const texts = z.array(text).max(32);

const problem = z.object({
  code: z.enum([
    "gateway_certificate_missing",
    "gateway_certificate_pending",
    "gateway_certificate_unusable",
    "gateway_certificate_expired",
    "gateway_certificate_mismatch",
    "gateway_identity_invalid",
    "gateway_port_unavailable",
    "gateway_no_routes",
    "gateway_no_listeners",
  ]),
  message: text,
  hint: text,
  /** Another certificate of the listener still serves its own names. */
  isPartial: z.literal(true).optional(),
});
export type GatewayProblem = Parsed<typeof problem>;

const listener = z.object({
  /** The Gateway or ListenerSet, as `KIND NAMESPACE/NAME`. */
  resource: text,
  port: z.int().min(0).max(65_535),
  protocol: text,
  hostnames: texts,
  routes: texts,
  /** `source` is the name of a credential, or a file. */
  certificates: z
    .array(z.object({ source: text, names: texts, notAfterMs: z.int().min(-8e15).max(8e15) }))
    .max(32),
  problems: z.array(problem).max(8),
});
export type ListenerReport = Parsed<typeof listener>;

export const gatewayReport = z.object({
  /** The Workload, as `NAMESPACE/NAME`. */
  gateway: text,
  /** At least one listener can serve. */
  isReady: z.boolean(),
  problems: z.array(problem).max(8),
  listeners: z.array(listener).max(4_096),
});
export type GatewayReport = Parsed<typeof gatewayReport>;
