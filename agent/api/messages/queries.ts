// The queries that a server sends to agents. See docs/development/adding-a-query.md.

import * as z from "zod";
import { REPORT_TEXT_CHARS_MAX } from "#agent/api/session/host-report.ts";
import type { RecordingQuery } from "#agent/api/session/recordings.ts";
import type { Tap } from "#agent/api/session/taps.ts";
import { UPGRADE_TEXT_CHARS_MAX, type UpgradeOrder } from "#agent/api/session/upgrades.ts";
import type { Result } from "#agent/base/result.ts";
import type { QueryLimits } from "#agent/contracts/mesh/pending-queries.ts";
import { parseCallRecord } from "./call-record.ts";
import { decisionResult } from "./decision.ts";
import { appsReport, drainReport } from "./drain-reports.ts";
import { gatewayReport } from "./gateway-report.ts";
import { hostReport } from "./host-report.ts";
import type { Parsed } from "./parsed.ts";
import { probesReport } from "./probes-report.ts";
import { tapResult } from "./tap-result.ts";
import { upgradeReport } from "./upgrade-report.ts";

/** The agent's handlers validate the bodies, without zod. */
export interface QueryBodies {
  /** A decision id. */
  readonly decision: string;
  readonly report: undefined;
  readonly upgrade: UpgradeOrder;
  readonly tap: Tap;
  readonly recall: RecordingQuery;
  /** `bypasses`: also list the connections that bypass the agent. */
  readonly calls: "bypasses" | undefined;
  readonly gateways: undefined;
  readonly drain: undefined;
  readonly apps: undefined;
  readonly probes: undefined;
  /** At most 8 IP addresses, to which the agent opens a TCP connection without data. */
  readonly route: readonly { readonly address: string; readonly port: number }[];
  /** The agent sends `secret` by UDP from its `address` to `peer`. Both ends use `port`. */
  readonly exchange: {
    readonly address: string;
    readonly peer: string;
    readonly port: number;
    readonly secret: string;
  };
}

export interface QuerySpec extends QueryLimits {
  /** A reply that violates it ends the session. */
  readonly result: z.ZodType;
  readonly errorCharsMax: number;
  /** Operators can cause many or large replies, so those do not count against the host's rate limit. */
  readonly isRefunded?: boolean;
  /** Validates an unvalidated result, which could grow when it is serialized for another server. */
  beforeForward?(result: unknown): unknown;
}

/** Longer than an agent waits for its data threads. */
const DEFAULTS = { timeoutMs: 3_000, concurrentMax: 16, errorCharsMax: 256 };

export const AGENT_QUERIES = {
  decision: { ...DEFAULTS, result: decisionResult, errorCharsMax: 8_192 },
  report: { ...DEFAULTS, result: hostReport, errorCharsMax: REPORT_TEXT_CHARS_MAX },
  upgrade: { ...DEFAULTS, result: upgradeReport, errorCharsMax: UPGRADE_TEXT_CHARS_MAX },
  tap: { ...DEFAULTS, result: tapResult, isRefunded: true },
  recall: { ...DEFAULTS, result: tapResult.pick({ lines: true }), isRefunded: true },
  gateways: { ...DEFAULTS, result: z.array(gatewayReport).max(256), isRefunded: true },
  drain: { ...DEFAULTS, result: drainReport, isRefunded: true },
  apps: { ...DEFAULTS, result: appsReport, errorCharsMax: REPORT_TEXT_CHARS_MAX, isRefunded: true },
  probes: { ...DEFAULTS, result: probesReport, isRefunded: true },
  /** `connected` if any address accepted, or else the first error's code. */
  route: { ...DEFAULTS, result: z.string().regex(/^\w{1,32}$/), timeoutMs: 5_000 },
  /** The peer's secret. A host may prove all its addresses at once, each with three peers. */
  exchange: { ...DEFAULTS, result: z.string().max(64), concurrentMax: 128, isRefunded: true },
  /** A CallRecord. The replay validates it, within its own time limit. */
  calls: { ...DEFAULTS, result: z.unknown(), isRefunded: true, beforeForward: parseCallRecord },
} satisfies Record<QueryName, QuerySpec>;

export type QueryName = keyof QueryBodies;
export const QUERY_NAMES = Object.keys(AGENT_QUERIES) as QueryName[];
export const specOf = (name: QueryName): QuerySpec => AGENT_QUERIES[name];

/** The error is a sentence for the operator. */
export type QueryResult<Name extends QueryName> = Result<
  Parsed<(typeof AGENT_QUERIES)[Name]["result"]>,
  string
>;
export type QueryHandlers = {
  readonly [Name in QueryName]: (body: unknown) => Promise<QueryResult<Name>>;
};

const replyTo = (name: QueryName) =>
  z.object({
    type: z.literal("reply"),
    name: z.literal(name),
    requestId: z.int().nonnegative(),
    result: specOf(name).result.optional(),
    error: z.string().max(specOf(name).errorCharsMax).optional(),
  });
export const queryReply = z.discriminatedUnion(
  "name",
  QUERY_NAMES.map(replyTo) as [ReturnType<typeof replyTo>],
);
