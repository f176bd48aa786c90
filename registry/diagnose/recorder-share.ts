// Merges the recordings and denials of all config servers (docs/design/config-server.md). Other
// servers send them unfiltered, and the reader's server applies the roles.
import * as z from "zod";
import { decisionRecord } from "#agent/api/messages/decision.ts";
import { failedCall, sanitized } from "#agent/api/messages/failed-call.ts";
import { withoutParameters } from "#agent/api/session/recordings.ts";
import { fitting, type OtherServers } from "#registry/peers/other-servers.ts";
import { edgeFacts, hostName, SHARED_HOSTS_MAX } from "#registry/traffic/traffic-share.ts";
import { GAPS_MAX, mergedRound, REFUSALS_MAX, type Refusal, type Round } from "./denials.ts";
import { isOwnDecision, type RecallHub } from "./recall.ts";
import {
  ENDS_AFTER_MS,
  FIRST_CALLS,
  HOSTS_PER_END_MAX,
  LAST_CALLS,
  RECORDINGS_MAX,
  type Recording,
  type Recordings,
} from "./recordings.ts";

const TEXT_CHARS_MAX = 4_096;
const text = z.string().max(TEXT_CHARS_MAX).transform(sanitized);
const time = z.number().min(0).max(1e15);
const clamped = (atMs: number): number => Math.max(0, Math.min(atMs, 1e15));
const edgeId = z.string().max(3_000);
const node = z.object({
  id: text,
  name: text,
  namespace: text,
  kind: z.enum(["service", "workload", "host", "external"]),
});

const recording = z.object({
  id: z.string().regex(/^[0-9a-f]{16}$/),
  edge: z.object({
    id: edgeId,
    source: node,
    destination: node,
    problem: text,
    severity: z.number(),
    protocol: edgeFacts.shape.protocol,
    health: z.enum(["failing", "degraded"]),
  }),
  startedAtMs: time,
  lastRedAtMs: time,
  witnesses: z
    .array(
      z
        .object({
          host: hostName,
          facts: edgeFacts,
          error: text.optional(),
          calls: z.array(failedCall.extend({ atMs: time })).max(FIRST_CALLS + LAST_CALLS),
        })
        .transform((one) => ({ ...one, error: one.error, queriedAtMs: 0, isDue: false })),
    )
    .max(2 * HOSTS_PER_END_MAX),
});
const recordingShare = z.object({
  recordings: z.array(recording).max(RECORDINGS_MAX),
  isFull: z.boolean(),
});
/**
 * With `edge`: that edge's recordings with their requests. Without: all recordings, but no
 * requests.
 */
export const recordingsQuery = z.strictObject({ edge: edgeId.optional() });

const refusal = z.object({
  host: hostName,
  record: decisionRecord.extend({ lastAtMs: z.number().transform(clamped) }),
});
const roundShare = z.object({
  refusals: z.array(refusal).max(REFUSALS_MAX),
  isCut: z.boolean(),
  hostsResponded: z.int().min(0).max(SHARED_HOSTS_MAX),
  gaps: z.array(z.object({ host: hostName, error: text })).max(GAPS_MAX),
});
export const refusalQuery = z.strictObject({ id: z.string().max(64) });

type LocalRecordings = Pick<Recordings, "all" | "isFull">;
interface Deps {
  readonly recordings: LocalRecordings;
  readonly others: OtherServers;
}

export function recordingShareOf({ all, isFull }: LocalRecordings, edge: string | undefined) {
  const recordings = all
    .filter((one) => one.edge.id === (edge ?? one.edge.id))
    .map((one) => ({
      ...one,
      witnesses: (edge === undefined ? [] : one.witnesses).map(({ host, facts, calls, error }) => ({
        host,
        facts,
        calls,
        error: error?.slice(0, TEXT_CHARS_MAX),
      })),
    }));
  return { recordings: fitting(recordings.reverse()), isFull };
}

export function roundShareOf({ refusals: all, isCut, hostsResponded, gaps }: Round) {
  const refusals = fitting(all);
  return {
    refusals,
    hostsResponded,
    isCut: isCut || refusals.length < all.length,
    gaps: gaps.map(({ host, error }) => ({ host, error: error.slice(0, TEXT_CHARS_MAX) })),
  };
}

/** The recordings of all servers, oldest first, without the other servers' requests. */
export async function meshRecordings({ recordings, others }: Deps) {
  const { shares, missing } = await others.query({
    topic: "recordings",
    body: {},
    schema: recordingShare,
  });
  const theirs = shares.flatMap(({ share }) => share.recordings);
  return {
    all: joined([...recordings.all, ...theirs]),
    isFull: recordings.isFull || shares.some(({ share }) => share.isFull),
    responders: shares.map(({ url }) => url),
    missing,
  };
}

/** Finds a recording by the id that any server gave it, or else the newest of the edge. */
export async function meshRecording(
  deps: Deps,
  id: string | undefined,
  requestedEdge: string | undefined,
) {
  const isWanted = (one: Joined): boolean =>
    one.ids.includes(id ?? "") || one.edge.id === requestedEdge;
  const list = await meshRecordings(deps);
  const edge = list.all.findLast(isWanted)?.edge.id;
  if (edge === undefined) return { recording: undefined, missing: list.missing };
  // Query only the servers that responded, so that a hung server delays the reader only once.
  const query = { topic: "recordings", body: { edge }, schema: recordingShare };
  const { shares, missing } = await deps.others.query(query, list.responders);
  const all = [...deps.recordings.all, ...shares.flatMap(({ share }) => share.recordings)];
  return { recording: joined(all).findLast(isWanted), missing: [...list.missing, ...missing] };
}

type Joined = Recording & { readonly ids: readonly string[] };

/**
 * Each server records the end of an edge that reports to it. Recordings of the same edge and period
 * are merged under the first one's id.
 */
function joined(all: readonly Recording[]): Joined[] {
  const result: Joined[] = [];
  const newest = new Map<string, number>();
  for (const one of all.toSorted((a, b) => a.startedAtMs - b.startedAtMs)) {
    const at = newest.get(one.edge.id) ?? -1;
    const before = result[at];
    if (before === undefined || one.startedAtMs - before.lastRedAtMs >= ENDS_AFTER_MS) {
      newest.set(one.edge.id, result.push({ ...one, ids: [one.id] }) - 1);
      continue;
    }
    result[at] = {
      ...before,
      ids: [...before.ids, one.id],
      edge: one.edge.severity > before.edge.severity ? one.edge : before.edge,
      lastRedAtMs: Math.max(before.lastRedAtMs, one.lastRedAtMs),
      witnesses: [...before.witnesses, ...one.witnesses],
    };
  }
  return result;
}

/**
 * Merges the denials of all servers. A host that moved may appear twice; the first server that
 * lists it wins.
 */
export async function meshRefusals(own: Promise<Round>, others: OtherServers, hub: RecallHub) {
  const [round, { shares, missing }] = await Promise.all([
    own,
    others.query({ topic: "refusals", body: {}, schema: roundShare }),
  ]);
  if (shares.length === 0) return { ...round, missing };
  const theirs = shares.map(({ share }) => ({ ...share, refusals: checked(share.refusals, hub) }));
  const rounds = [round, ...theirs];
  const byHost = new Map<string, Refusal[]>();
  for (const { refusals } of rounds)
    for (const [host, list] of Map.groupBy(refusals, (one) => one.host))
      if (!byHost.has(host)) byHost.set(host, list);
  const { refusals, isCut } = mergedRound([...byHost.values()]);
  const respondedCount = rounds.reduce((sum, one) => sum + one.hostsResponded, 0);
  return {
    refusals,
    missing,
    isCut: isCut || rounds.some((one) => one.isCut),
    hostsResponded: Math.min(respondedCount, hub.latest?.facts.hostCount ?? 0),
    gaps: rounds.flatMap(({ gaps }) => gaps).slice(0, GAPS_MAX),
  };
}

/** Queries the other servers for one denial. */
export async function refusalElsewhere(id: string, others: OtherServers, hub: RecallHub) {
  if (!refusalQuery.safeParse({ id }).success) return { found: undefined, missing: [] };
  const schema = z.array(refusal).max(1);
  const { shares, missing } = await others.query({ topic: "refusal", body: { id }, schema });
  const all = checked(
    shares.flatMap(({ share }) => share),
    hub,
  );
  return { found: all.find(({ record }) => record.id === id), missing };
}

/**
 * Operators paste a denial's texts into policies, so this server validates them as if its own agent
 * had sent them.
 */
const checked = (all: readonly Refusal[], hub: RecallHub): Refusal[] =>
  all
    .filter(({ host, record }) => isOwnDecision(hub, host, record))
    .map(({ host, record }) => ({ host, record: withoutParameters(record) }));
