// The queries that the main thread sends to data threads. agent/thread/queries.ts has their handlers.

import type { CallRecord } from "#agent/api/messages/call-record.ts";
import type { RemainingTraffic } from "#agent/api/messages/drain-reports.ts";
import type { RecordingQuery } from "#agent/api/session/recordings.ts";
import type { Tap } from "#agent/api/session/taps.ts";
import type { ReplyCandidate, ReplyEnds } from "#agent/base/net/datagrams.ts";
import type { CredentialState, TlsSettings } from "#agent/base/net/tls-settings.ts";
import type { PortProbe } from "#agent/contracts/mesh/pending-connect.ts";
import type { PendingQueries } from "#agent/contracts/mesh/pending-queries.ts";
import type { Decision } from "#agent/observe/logs/denial-log.ts";
import type { ThreadCalls } from "#agent/observe/logs/taps.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { RedirectedCall } from "#agent/os/tcp/original-destinations.ts";

export interface UnboundPort {
  readonly address: string | undefined;
  readonly port: number;
  /** The errno name. */
  readonly code: string;
}

export interface ThreadQueries {
  decision(id: string): Decision | undefined;
  tap(tap: Tap): ThreadCalls;
  /** Each line is JSON. */
  recall(query: RecordingQuery): readonly string[];
  /** See CallRecorder.take(). `withOpen` renews the entries of all open connections first. */
  calls(options: { readonly withOpen: boolean }): CallRecord;
  remaining(): readonly RemainingTraffic[];
  /** The TCP ports on which the workloads' apps accept connections. */
  listening(): readonly { readonly workload: string; readonly port: number }[];
  gateways(settings: readonly TlsSettings[]): {
    readonly credentials: readonly (CredentialState | undefined)[];
    readonly unboundTcp: readonly UnboundPort[];
    readonly unboundUdp: readonly UnboundPort[];
  };
  probe(services: readonly string[]): readonly PortProbe[];
  /** The listening sockets, for a successor. */
  sockets(): readonly NamedDescriptor[];
  redirected(): readonly RedirectedCall[];
  reply_candidates(ends: readonly ReplyEnds[]): readonly (readonly ReplyCandidate[])[];
  /** The process is about to exit: leave new requests for the next one. */
  end(): undefined;
}

/** A query on behalf of a server ends before that server's timeout of 3 s. */
const TIMEOUTS_MS: Readonly<Record<ThreadQueryName, number>> = {
  decision: 1_000,
  tap: 2_000,
  recall: 2_000,
  calls: 2_000,
  remaining: 2_000,
  listening: 2_000,
  gateways: 2_000,
  probe: 3_000,
  /** A successor needs all of them, so the upgrade's own timeout applies. */
  sockets: Number.POSITIVE_INFINITY,
  redirected: 1_000,
  reply_candidates: 1_000,
  end: 500,
};
const CONCURRENT_MAX = 64;

export type ThreadQueryName = keyof ThreadQueries;

export interface QueriedThread {
  readonly queries: PendingQueries<ThreadQueryName>;
  isDrained: boolean;
}
export type QueriedThreads = { readonly all: readonly QueriedThread[] };

/** Undefined: the thread did not reply in time, or has too many pending queries. */
export async function queryThread<Name extends ThreadQueryName>(
  thread: QueriedThread,
  name: Name,
  ...[body]: Parameters<ThreadQueries[Name]>
) {
  const limits = { timeoutMs: TIMEOUTS_MS[name], concurrentMax: CONCURRENT_MAX };
  const reply = await thread.queries.query(name, body, limits);
  return reply.ok ? (reply.value.result as ReturnType<ThreadQueries[Name]>) : undefined;
}

/** `missing` counts the threads without a result. */
export async function queryThreads<Name extends ThreadQueryName>(
  threads: readonly QueriedThread[],
  name: Name,
  ...body: Parameters<ThreadQueries[Name]>
) {
  const results = await Promise.all(threads.map((thread) => queryThread(thread, name, ...body)));
  const replies = results.filter((result) => result !== undefined);
  return { replies, missing: threads.length - replies.length };
}
