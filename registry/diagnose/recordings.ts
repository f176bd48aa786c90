// Server side of the flight recorder (docs/design/telemetry.md). When an edge turns red, it fetches
// the last failed requests from hosts at both ends and stores them in bounded memory. Without
// failures it costs one comparison per reported edge, and no timer.

import { randomBytes } from "node:crypto";
import type { EdgeReport } from "#agent/api/messages/edge-report.ts";
import type { FailedCall } from "#agent/api/messages/failed-call.ts";
import { EDGE_REPORT_INTERVAL_MS, UNKNOWN } from "#agent/api/session/edges.ts";
import { edgeKeyOf } from "#agent/api/session/recordings.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { DENIALS } from "#agent/contracts/health/call-outcome.ts";
import { EMPTY_MESH_INDEX } from "#registry/model/mesh-index.ts";
import { type RedEdge, redEdges } from "#registry/traffic/edge-graph.ts";
import type { EdgeHistory } from "#registry/traffic/edge-history.ts";
import type { EdgeFacts } from "#registry/traffic/edge-record.ts";
import { type RecallHub, recallFailures } from "./recall.ts";

export const RECORDINGS_MAX = 100;
export const RECORDINGS_PER_EDGE_MAX = 3;
export const RETENTION_MS = 24 * 3_600_000;
/**
 * A recording ends after the edge has not been red for this long, so a flapping edge has only one.
 */
export const ENDS_AFTER_MS = 120_000;
/** Hosts at each end of an edge, and how many of its first and last requests each contributes. */
export const HOSTS_PER_END_MAX = 2;
export const FIRST_CALLS = 8;
export const LAST_CALLS = 16;
/** Queries per check. An agent accepts 16 concurrent queries, and taps need some of them. */
export const QUERIES_MAX = 12;
const REQUERY_MS = 15_000;
/** How long a report stays in the window that determines an edge's health. */
const SUSPECT_MS = 4 * EDGE_REPORT_INTERVAL_MS;
/** The failures that turned an edge red are at most this old when the server notices. */
const LEAD_MS = 30_000;
/** The capacity of both ring buffers of one data thread. */
const LINES_MAX = 32;

export interface StoredCall extends FailedCall {
  /** When the request ended, on the server's wall clock. */
  readonly atMs: number;
}

/** One host at one end of the edge. */
export interface Witness {
  readonly host: string;
  /** Checked by registry/traffic/edge-admission.ts. */
  readonly facts: EdgeFacts;
  /** Oldest first. */
  calls: readonly StoredCall[];
  /** Why the last query failed. */
  error: string | undefined;
  /** Monotonic. */
  queriedAtMs: number;
  isDue: boolean;
}

export interface Recording {
  readonly id: string;
  /** At its worst moment. */
  edge: Omit<RedEdge, "records">;
  readonly startedAtMs: number;
  lastRedAtMs: number;
  readonly witnesses: Witness[];
}

export interface RecordingsDeps extends RuntimeDeps {
  readonly hub: RecallHub;
  readonly edges: Pick<EdgeHistory, "records">;
}

export const isOngoing = ({ lastRedAtMs }: Recording, wallMs: number): boolean =>
  wallMs - lastRedAtMs < ENDS_AFTER_MS;

export class Recordings {
  readonly #deps: RecordingsDeps;
  /** Services with reported failures, each with the time until which its edges are checked. */
  readonly #suspects = new Map<string, number>();
  /** The host whose report started each recording. It pays for the recording's memory. */
  readonly #reporters = new WeakMap<Recording, string>();
  /** Oldest first. */
  #recordings: Recording[] = [];
  readonly #task: PeriodicTask;
  /** True if the last check had no capacity to record some red edge. */
  isFull = false;

  constructor(deps: RecordingsDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask({}, deps, () => this.#check());
  }

  /** Oldest first. */
  get all(): readonly Recording[] {
    const sinceMs = this.#deps.clock.wallMs() - RETENTION_MS;
    this.#recordings = this.#recordings.filter(({ lastRedAtMs }) => lastRedAtMs > sinceMs);
    return this.#recordings;
  }

  /**
   * Marks services with failures for checking. Only the validated history decides whether an edge
   * is red.
   */
  onReport({ edges }: EdgeReport): void {
    for (const edge of edges) {
      const { failed = 0, broken, service } = edge;
      if (failed + broken === 0 && !DENIALS.some((outcome) => edge[outcome])) continue;
      if (service !== UNKNOWN && this.#deps.hub.latest?.facts.services.has(service) !== true)
        continue;
      this.#suspects.set(service, this.#deps.clock.nowMs() + SUSPECT_MS);
      this.#scheduleCheck();
    }
  }

  stop(): void {
    this.#task.stop();
  }

  #scheduleCheck(): void {
    if (!this.#task.isStopped) this.#task.start(EDGE_REPORT_INTERVAL_MS);
  }

  #check(): void {
    const { hub, edges, clock } = this.#deps;
    const records = [...edges.records].filter(({ facts }) => this.#suspects.has(facts.service));
    this.isFull = false;
    for (const edge of redEdges({ records }, hub.latest?.facts ?? EMPTY_MESH_INDEX, clock.wallMs()))
      this.#recordRedEdge(edge);
    const nowMs = clock.nowMs();
    for (const [service, untilMs] of this.#suspects)
      if (untilMs <= nowMs) this.#suspects.delete(service);
    const due = this.#recordings
      .flatMap((recording) => recording.witnesses.map((witness) => ({ recording, witness })))
      .filter(({ witness }) => witness.isDue);
    const selected = due
      .filter(({ witness }) => nowMs - witness.queriedAtMs >= REQUERY_MS)
      .sort((a, b) => a.witness.queriedAtMs - b.witness.queriedAtMs)
      .slice(0, QUERIES_MAX);
    for (const { recording, witness } of selected)
      this.#fetchCalls(recording, witness).catch((cause: unknown) =>
        this.#deps.log.error("internal error while fetching a recording", { cause: String(cause) }),
      );
    if (this.#suspects.size > 0 || due.length > selected.length) this.#scheduleCheck();
  }

  #recordRedEdge({ records, ...edge }: RedEdge): void {
    const wallMs = this.#deps.clock.wallMs();
    const recording =
      this.#recordings.findLast((one) => one.edge.id === edge.id && isOngoing(one, wallMs)) ??
      this.#startRecording(edge, reporterOf(records), wallMs);
    if (recording === undefined) return;
    recording.lastRedAtMs = wallMs;
    if (edge.severity > recording.edge.severity) recording.edge = edge;
    for (const { host, facts } of records) {
      const end = recording.witnesses.filter((one) => one.facts.reporter === facts.reporter);
      const known = end.find((one) => one.host === host && keyOf(one.facts) === keyOf(facts));
      if (known !== undefined) known.isDue = true;
      else if (end.length < HOSTS_PER_END_MAX || evictDuplicateWitness(recording, end, host))
        recording.witnesses.push({ host, facts, ...NOT_QUERIED });
    }
  }

  #startRecording(edge: Recording["edge"], host: string, wallMs: number): Recording | undefined {
    const earlier = this.all.filter((one) => one.edge.id === edge.id);
    let gone = earlier.length >= RECORDINGS_PER_EDGE_MAX ? earlier[0] : undefined;
    if (gone === undefined && this.#recordings.length >= RECORDINGS_MAX) {
      gone = this.#displacedBy(edge.source.id, host, wallMs);
      this.isFull ||= gone === undefined;
      if (gone === undefined) return undefined;
    }
    const id = randomBytes(8).toString("hex");
    const recording = { id, edge, startedAtMs: wallMs, lastRedAtMs: wallMs, witnesses: [] };
    this.#reporters.set(recording, host);
    this.#recordings = [...this.#recordings.filter((one) => one !== gone), recording];
    return recording;
  }

  /**
   * Picks a recording to evict. The host with the most recordings loses one first, because a host
   * can invent any number of clients. Within a host, the client with the most does.
   */
  #displacedBy(caller: string, host: string, wallMs: number): Recording | undefined {
    const isEnded = (one: Recording): boolean => !isOngoing(one, wallMs);
    const hosts = sharesOf(this.#recordings, (one) => this.#reporters.get(one) ?? "", host);
    const candidates = hosts.larger ?? hosts.own;
    const clients = sharesOf(candidates, ({ edge }) => edge.source.id, caller);
    const excess = clients.larger ?? hosts.larger;
    if (excess !== undefined) return excess.find(isEnded) ?? excess[0];
    return [clients.own, hosts.own, this.#recordings]
      .find((some) => some.length > 0)
      ?.find(isEnded);
  }

  async #fetchCalls({ edge, startedAtMs }: Recording, witness: Witness): Promise<void> {
    const { hub, clock } = this.#deps;
    const wallMs = clock.wallMs();
    witness.isDue = false;
    witness.queriedAtMs = clock.nowMs();
    const reply = await recallFailures(hub, witness.host, {
      edge: keyOf(witness.facts),
      withinMs: Math.round(Math.max(0, wallMs - startedAtMs)) + LEAD_MS,
      linesMax: LINES_MAX,
    });
    witness.error = reply.ok ? undefined : reply.error;
    if (!reply.ok) return;
    const known = new Set(witness.calls.map(({ id }) => id));
    const fresh = reply.value
      .filter(({ id, protocol }) => protocol === edge.protocol && !known.has(id))
      .map((call) => ({ ...call, atMs: wallMs - call.agoMs }));
    witness.calls = [...witness.calls, ...fresh]
      .sort((a, b) => a.atMs - b.atMs)
      .filter((_, i, all) => i < FIRST_CALLS || i >= all.length - LAST_CALLS);
  }
}

/** The client's host if it reported the edge, so that a failing client does not cost its servers. */
const reporterOf = (records: RedEdge["records"]): string =>
  (records.find(({ facts }) => facts.reporter === "source") ?? records[0])?.host ?? "";

/** `larger` is the largest share, if it would still be no smaller than `own` after giving it one. */
function sharesOf(all: readonly Recording[], ownerOf: (one: Recording) => string, owner: string) {
  const groups = Map.groupBy(all, ownerOf);
  const own = groups.get(owner) ?? [];
  const [largest = []] = [...groups.values()].sort((a, b) => b.length - a.length);
  return { own, larger: largest.length > own.length + 1 ? largest : undefined };
}

/**
 * Evicts a host's second witness at one end to admit another host. Otherwise a hostile host with
 * several workloads could exclude all other witnesses. False: nothing was evicted.
 */
function evictDuplicateWitness(
  { witnesses }: Recording,
  end: readonly Witness[],
  host: string,
): boolean {
  const second = end.findLast((one) => end.find((first) => first.host === one.host) !== one);
  if (second === undefined || end.some((one) => one.host === host)) return false;
  witnesses.splice(witnesses.indexOf(second), 1);
  return true;
}

const NOT_QUERIED = {
  calls: [],
  error: undefined,
  queriedAtMs: -Number.MAX_SAFE_INTEGER,
  isDue: true,
};

const keyOf = ({ reporter, source, destination, service }: EdgeFacts): string =>
  edgeKeyOf(reporter, reporter === "source" ? source : destination, source.identity, service);
