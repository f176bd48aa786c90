// Schema of an agent's record of distinct calls (agent/api/telemetry/recorded-calls.ts).

import * as z from "zod";
import {
  CALL_GROUPS_MAX,
  RECORDED_IDENTITY,
  RECORDED_METHOD,
  RECORDED_NAME,
  RECORDED_REQUESTS_MAX,
} from "#agent/api/telemetry/recorded-calls.ts";
import type { Parsed } from "./parsed.ts";

const amount = z.number().min(0).max(1e15);
/** Agents measure with the monotonic clock, and the operator API returns whole milliseconds. */
const wholeMs = amount.overwrite(Math.round);
const name = z.string().regex(RECORDED_NAME).optional();
const connection = z.object({
  side: z.enum(["inbound", "outbound", "gateway"]),
  protocol: z.enum(["http", "tcp", "udp"]),
  /** `NAMESPACE/NAME` of the local workload. Empty for a process of no workload. */
  workload: z.string().max(512),
  /** The client's SPIFFE ID. Absent for plaintext. */
  caller: z.string().regex(RECORDED_IDENTITY).optional(),
  /** The local workload's port, or the dialled port of an outbound call. */
  port: z.int().min(0).max(65_535),
  /** Canonical host. Absent: no service is known. */
  service: z
    .string()
    .regex(/^[!-~]{1,300}$/)
    .optional(),
  /** The client's agent named `service`, so policies for the port's other services do not apply. */
  isServiceNamed: z.boolean().optional(),
  /** The client dialled an endpoint of `service`, so no route applies. A headless service's name may have led there. */
  direct: z.enum(["address", "headless"]).optional(),
  /** An open connection that does not pass through the agent, because it is older than the redirect. */
  isBypass: z.boolean().optional(),
  /** The client's and the dialled address. Absent: not recorded. */
  source: name,
  destination: name,
  /** The agent read a ClientHello of the client itself. */
  isTls: z.boolean(),
  /** Its SNI. Empty: there was none. Absent: not recorded. */
  serverName: name,
});
/** The attributes that all calls of a connection share. */
export type ConnectionAttributes = Parsed<typeof connection>;

const request = z.object({
  method: z.string().regex(RECORDED_METHOD).optional(),
  /** A template; see agent/policy/match/path-template.ts. Absent: it began with a slash. */
  path: z
    .string()
    .max(2_048)
    .regex(/^(?:\*|[\w./{}-]*)$/)
    .optional(),
  authority: name,
  scheme: z.enum(["http", "https"]).optional(),
  hasQuery: z.boolean().optional(),
  /** Head.nameBits, a Bloom filter of the header names. It can only prove that a header was absent. */
  nameBits: z.int32().optional(),
});
/** An absent attribute is not recorded, and may have had any value. */
export type RequestAttributes = Parsed<typeof request>;

const call = z.object({
  /** Absent for connections and UDP flows, and for the requests beyond a client's limit. */
  request: request.optional(),
  count: amount,
  /** Over the last 10 to 20 s of calls, and the time since. */
  perSecond: amount,
  idleMs: wholeMs,
});
export type RecordedCall = Parsed<typeof call>;

const record = z.object({
  groups: z.array(z.object({ connection, calls: z.array(call) })),
  /** Calls that fitted into no group. */
  dropped: amount,
  /** The period that the record covers. */
  overMs: wholeMs,
});
export type CallRecord = Parsed<typeof record>;

export type CallGroup = CallRecord["groups"][number];

/** Counts the entries first, because the schema would report every one of a million invalid ones. */
export function parseCallRecord(value: unknown): CallRecord | undefined {
  const { groups } = (value ?? {}) as Partial<CallRecord>;
  if (!Array.isArray(groups) || groups.length > CALL_GROUPS_MAX) return undefined;
  const calls = groups.reduce(
    (sum, one) => sum + (Array.isArray(one?.calls) ? one.calls.length : 0),
    0,
  );
  return calls > RECORDED_REQUESTS_MAX + CALL_GROUPS_MAX ? undefined : record.safeParse(value).data;
}
