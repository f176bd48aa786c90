// Tracks the outages of all edges, slot by slot, and lists the incidents (docs/design/telemetry.md).
// Pure. An edge has one detector for its replies and one for its new connections, so that a busy
// pool cannot hide that no client can connect.

import { isUserPrincipal } from "#agent/api/security/user-principals.ts";
import type { GraphView, NodeView } from "#agent/api/session/edges.ts";
import { addTo } from "#agent/base/add-to.ts";
import { mapSteps, type Steps } from "#agent/io/slices.ts";
import {
  byHealthThenRate,
  type Edge,
  hasAttempts,
  INGRESS,
  isAnonymous,
  isOutside,
} from "#registry/traffic/edge-graph.ts";
import {
  connectionOutcomes,
  hasSuccess,
  replyOutcomes,
  withHandshakes,
} from "#registry/traffic/edge-outcomes.ts";
import { FIELD, FIELDS, MINUTE_MS, SLOT_MS } from "#registry/traffic/edge-record.ts";
import type { LatencyBaselines } from "#registry/traffic/latency-baselines.ts";
import {
  describeOutage,
  describePath,
  describeRefusal,
  describeSlowdown,
  describeWaits,
  type Finding,
  INTENDED_AFTER_MS,
  MAY_BE_INTENDED,
} from "./edge-findings.ts";
import { type DatedFinding, findIncidents, type Incident } from "./incidents.ts";
import { DECLINE_SLOTS_MAX, OutageDetector } from "./outage-detector.ts";
import { PathFailures } from "./path-failures.ts";
import { PoolChurn } from "./pool-churn.ts";
import type { RecentChanges } from "./recent-changes.ts";
import { Refusals } from "./refusals.ts";
import { LongWaits, SLOWDOWNS, Slowdown } from "./slowdown.ts";

/** At up to 8 KB each. */
const TRACKED_EDGES_MAX = 10_000;
/** The last successes before a change can reach the slots that begin this much later. */
const CHANGE_LAG_MS = 3 * SLOT_MS;
/** A finding that returns within this time continues. */
const ONSET_GAP_MS_MAX = 4 * SLOT_MS;
/** A cause that has ended still explains its callers for this many slots, because they recover later. */
const RECOVERY_SLOTS = 3;
/** The slots between an edge's first success and the detection that it replaces another edge. */
const MOVE_SLOTS = 6;
/** A server freezes repeatedly if this many of the last slots have stalls. One freeze reaches three. */
const STALLED_SLOTS_MIN = 4;
const STALL_HISTORY_SLOTS = 6;
/** A server is frozen after this many slots with stalls, and no response between them. */
const FROZEN_SLOTS_MIN = 3;
/** After a longer pause, the clients have given up. */
const PAUSE_SLOTS_MAX = MINUTE_MS / SLOT_MS;
/** Agents have reconnected and reported this long after a server's start. */
const FIRST_REPORTS_MS = 45_000;
const NO_TRAFFIC = new Float64Array(FIELDS);

interface TrackedEdge {
  /** As of its last slot with traffic. */
  edge: Edge;
  idleSlots: number;
  /** Consecutive slots with a success. */
  successSlots: number;
  /** For each of the last slots, whether it had both stalls and responses. */
  stalledSlots: readonly boolean[];
  /** The slots with stalls since the last response. */
  frozenSlots: number;
  hasReplied: boolean;
  /** The slots since its last finding. */
  recoveredSlots: number;
  readonly onsets: Map<
    Finding["cause"],
    Pick<DatedFinding, "sinceMs" | "change" | "reason"> & {
      lastMs: number;
      named: string | undefined;
    }
  >;
  readonly slowdowns: readonly Slowdown[];
  readonly waits: LongWaits;
  readonly path: PathFailures;
  readonly pool: PoolChurn;
  readonly refusals: Refusals;
  readonly replies: OutageDetector;
  readonly connections: OutageDetector;
}

export interface TrafficSlot {
  readonly startMs: number;
  readonly edges: readonly Edge[];
  /** False if the host's reports of this slot may be lost, or an end of the edge is drained there. Its silence then means nothing. */
  isReporting(host: string, edge: Edge): boolean;
  /** True if the Workloads of the edge's clients have been deleted. */
  isRetired(edge: Edge): boolean;
  readonly baselines: LatencyBaselines;
}

export class EdgeOutages {
  incidents: readonly Incident[] = [];
  readonly #changes: RecentChanges;
  readonly #edges = new Map<string, TrackedEdge>();
  #gateways: ReadonlySet<string> = new Set();
  readonly #startedMs: number;

  /** `startedMs` is the server's start, in Unix milliseconds. */
  constructor(changes: RecentChanges, startedMs: number) {
    this.#startedMs = startedMs;
    this.#changes = changes;
  }

  get isFull(): boolean {
    return this.#edges.size >= TRACKED_EDGES_MAX;
  }

  /** `incidents` changes only in the last step. */
  *add(slot: TrafficSlot): Steps<void> {
    yield slot.edges.length;
    this.#track(slot.edges.filter(({ sum }) => hasAttempts(sum)));
    const all = [...this.#edges.values()];
    const ingress = all.filter(({ edge }) => edge.source === INGRESS);
    this.#gateways = new Set(ingress.map(({ edge }) => edge.destination.id));
    const succeeding = all.filter(({ successSlots }) => successSlots > 0);
    const sources = new Set(succeeding.map(({ edge }) => edge.source.id));
    const destinations = new Set(succeeding.map(({ edge }) => edge.destination.id));
    const started = new Set(
      succeeding
        .filter(({ successSlots }) => successSlots <= MOVE_SLOTS)
        .flatMap(({ edge }) => endsOf(edge)),
    );
    const listed = new Map(
      this.incidents.flatMap((one) => one.findings).map((one) => [one.edge.id, one]),
    );
    const findings = yield* mapSteps(this.#edges.values(), (tracked): DatedFinding | [] => {
      const finding = this.#evaluate(tracked, slot, destinations, started);
      tracked.recoveredSlots = finding === undefined ? tracked.recoveredSlots + 1 : 0;
      if (finding !== undefined) return this.#date(tracked, finding, slot.startMs);
      const ended = tracked.recoveredSlots <= RECOVERY_SLOTS && listed.get(tracked.edge.id);
      return ended ? { ...ended, severity: undefined, slots: 0 } : [];
    });
    this.incidents = findIncidents(findings.flat(), { sources, destinations });
    // The last slow responses arrive when the incident ends.
    const minute = Math.floor((slot.startMs + 2 * SLOT_MS) / MINUTE_MS);
    for (const { edge, cause, severity } of this.incidents.flatMap((one) => one.findings))
      if (severity !== "warning" || cause === "slow") slot.baselines.skip(edge.id, minute);
  }

  /** `replying` has the destinations with a success, and `started` the ends of new edges. */
  #evaluate(
    tracked: TrackedEdge,
    { startMs, isReporting, isRetired, baselines }: TrafficSlot,
    replying: ReadonlySet<string>,
    started: ReadonlySet<string>,
  ): Finding | undefined {
    const { edge, idleSlots, replies, connections } = tracked;
    if (idleSlots > 0 && !edge.hosts.values().some((host) => isReporting(host, edge)))
      return undefined;
    const change = this.#changes.find(edge, startMs - CHANGE_LAG_MS, startMs + SLOT_MS);
    feedDetectors(tracked, change, replying.has(edge.destination.id), baselines);
    const outages = [connections, replies].flatMap((detector) => {
      const { outage } = detector;
      if (outage === undefined) return [];
      // A change has renamed an end, or routed the traffic to another service.
      const mayHaveMoved = outage.cause === "stopped" && outage.change && outage.slots < MOVE_SLOTS;
      if (!(mayHaveMoved && endsOf(edge).some((end) => started.has(end))))
        return describeOutage(edge, outage, detector === connections);
      detector.forget();
      return [];
    });
    const chosen = chooseFinding(tracked, [...outages, ...describeStalls(tracked)]);
    const hasReason = chosen?.severity === "error" && (chosen.reason ?? chosen.isUnreachable);
    const finding = hasReason ? chosen : (this.#findRefusal(tracked, startMs, chosen) ?? chosen);
    // Every `meshctl port-forward` ends, so the end of a user's traffic is no outage.
    if (finding?.cause === "stopped" && isUserPrincipal(edge.source.name)) return undefined;
    const isIntended = finding?.cause === "stopped" && isRetired(edge);
    return isIntended ? { ...finding, severity: "warning" } : finding;
  }

  /** It replaces the finding `inferred`, unless that is an error with another cause. */
  #findRefusal(tracked: TrackedEdge, slotMs: number, inferred?: Finding): Finding | undefined {
    const { edge, refusals } = tracked;
    const refusal = refusals.current;
    // Anyone can call a gateway, and a user sees the denial of a port-forward.
    const isExempt =
      edge.source === INGRESS ||
      this.#gateways.has(edge.source.id) ||
      isUserPrincipal(edge.source.name);
    if (refusal === undefined || isExempt) return undefined;
    if (isAnonymous(edge.source) && !refusal.isSustained) return undefined; // a port scan
    const isError = inferred?.severity === "error";
    if (isError && (inferred.cause === "failing" || refusal.severity !== "error")) return undefined;
    const finding = describeRefusal(edge, refusal);
    const isWarning = !isError && this.#mayBeIntended(tracked, slotMs);
    return finding && isWarning ? { ...finding, severity: "warning" } : finding;
  }

  /** The server has not seen the start of the refusals that it found at its own. */
  #mayBeIntended({ edge, onsets }: TrackedEdge, slotMs: number): boolean {
    const { sinceMs, lastMs = 0 } = onsets.get("denied") ?? {};
    const onsetMs = (slotMs - lastMs <= ONSET_GAP_MS_MAX && sinceMs) || slotMs;
    const isOld =
      slotMs - onsetMs > INTENDED_AFTER_MS || onsetMs - this.#startedMs < FIRST_REPORTS_MS;
    return isOld || isAnonymous(edge.source);
  }

  /** Adds the start and the change before it. Both stay the same while the finding lasts. */
  #date({ onsets }: TrackedEdge, finding: Finding, slotMs: number): DatedFinding {
    const known = onsets.get(finding.cause);
    // After a pause, another reason is another incident.
    const gapMsMax = known?.reason === finding.reason ? ONSET_GAP_MS_MAX : SLOT_MS;
    const isKnown = known !== undefined && Math.abs(slotMs - known.lastMs) <= gapMsMax;
    const sinceMs = isKnown ? known.sinceMs : slotMs - (finding.slots - 1) * SLOT_MS;
    // A report is spread over two slots, so the first may begin before the change.
    const named = this.#changes.findNamed(finding.subject, sinceMs - CHANGE_LAG_MS);
    const change = isKnown
      ? known.change
      : this.#changes.find(finding.edge, sinceMs - CHANGE_LAG_MS, sinceMs + 2 * SLOT_MS);
    // Of several changes, the agent's reason tells which one acts.
    const cause = (isKnown ? known.named : undefined) ?? (change && named);
    if (finding.severity !== undefined || finding.slots > 1)
      onsets.set(finding.cause, {
        sinceMs,
        change,
        named: cause,
        reason: finding.reason,
        lastMs: slotMs,
      });
    return { ...finding, sinceMs, change: cause ?? finding.change ?? change };
  }

  /** Marks the edges of the incidents and their destinations, whose figures may still be good. */
  mark(graph: GraphView): GraphView {
    // Waiting clients have no severity of their own, but are as bad as what they cause.
    const findings = new Map(
      this.incidents.flatMap(({ findings, problem }) =>
        findings.map((one) => [
          one.edge.id,
          { ...one, severity: one.severity ?? problem.severity },
        ]),
      ),
    );
    const nodes = new Map<string, Finding[]>();
    const edges = graph.edges.map((edge) => {
      const finding = findings.get(edge.id);
      const isAccepted = finding?.severity === "warning" && MAY_BE_INTENDED.includes(finding.cause);
      if (finding === undefined || isAccepted) return edge;
      addTo(nodes, edge.destination, finding);
      const problem = edge.problem ?? finding.message;
      const slow = edge.slow ?? (finding.cause === "slow" ? { isStalled: false } : undefined);
      return { ...withFinding(edge, finding), problem, slow };
    });
    return {
      ...graph,
      nodes: graph.nodes.map((node) => nodes.get(node.id)?.reduce(withFinding, node) ?? node),
      edges: edges.sort(byHealthThenRate),
    };
  }

  #track(busy: readonly Edge[]): void {
    for (const tracked of this.#edges.values()) tracked.idleSlots++;
    for (const edge of busy) {
      const tracked = this.#edges.get(edge.id);
      if (tracked !== undefined) Object.assign(tracked, { edge, idleSlots: 0 });
      else if (!this.isFull) this.#edges.set(edge.id, startTracking(edge));
    }
    const idleSlotsMax = this.isFull ? PAUSE_SLOTS_MAX : DECLINE_SLOTS_MAX;
    for (const [id, tracked] of this.#edges) {
      countSlot(tracked);
      if (tracked.idleSlots > idleSlotsMax && tracked.recoveredSlots > 0) this.#edges.delete(id);
    }
  }
}

function countSlot(tracked: TrackedEdge): void {
  const { edge, idleSlots } = tracked;
  const hasSuccess = idleSlots === 0 && replyOutcomes(edge.sum, edge.protocol).succeeded > 0;
  const hasStalls = idleSlots === 0 && edge.sum[FIELD.stalls] !== 0;
  tracked.hasReplied ||= hasSuccess;
  tracked.refusals.add(idleSlots === 0 ? edge.faults : [], idleSlots === 0 ? edge.sum : NO_TRAFFIC);
  tracked.successSlots = hasSuccess ? tracked.successSlots + 1 : 0;
  tracked.stalledSlots = [...tracked.stalledSlots, hasSuccess && hasStalls].slice(
    -STALL_HISTORY_SLOTS,
  );
  if (hasSuccess || idleSlots > PAUSE_SLOTS_MAX) tracked.frozenSlots = 0;
  else if (hasStalls) tracked.frozenSlots++;
}

function feedDetectors(
  { edge, idleSlots, hasReplied, pool, replies, connections, slowdowns, waits, path }: TrackedEdge,
  change: string | undefined,
  repliesToOthers: boolean,
  baselines: LatencyBaselines,
): void {
  const { source, destination, protocol } = edge;
  const sum = idleSlots > 0 ? NO_TRAFFIC : edge.sum;
  const isUndeclared = isAnonymous(destination);
  // Only an agent at the server can recognize a blocking read.
  const mayBlock = protocol === "tcp" && isOutside(destination) && repliesToOthers;
  // A gateway's failed dials are also on its outbound edges.
  const mayBeScan = source === INGRESS || (isAnonymous(source) && !hasReplied);
  const outcomes = { replies: replyOutcomes(sum, protocol), connections: connectionOutcomes(sum) };
  if (!isUndeclared && !isAnonymous(source)) pool.add(sum);
  if (pool.isChurning)
    outcomes.replies = { ...outcomes.replies, succeeded: 0, churned: outcomes.replies.succeeded };
  const calls = protocol === "http" ? "replies" : "connections";
  outcomes[calls] = withHandshakes(outcomes[calls], sum);
  // Undeclared destinations share one edge, so its latency is that of no server.
  if (!isUndeclared) {
    const usual = baselines.usualLatency(edge.id);
    for (const slowdown of slowdowns) slowdown.add(sum, usual);
    waits.add(sum);
    path.add(sum, outcomes.replies);
  }
  const context = { change, mayBlock, isWaiting: waits.slots > 0 };
  replies.add(outcomes.replies, { ...context, isExposed: isUndeclared });
  connections.add(outcomes.connections, { ...context, isExposed: isUndeclared || mayBeScan });
}

const endsOf = ({ source, destination }: Edge): string[] => [
  `from ${source.id}`,
  `to ${destination.id}`,
];

function startTracking(edge: Edge): TrackedEdge {
  const hasManyRoutes = edge.source === INGRESS;
  return {
    edge,
    idleSlots: 0,
    successSlots: 0,
    stalledSlots: [],
    frozenSlots: 0,
    hasReplied: false,
    recoveredSlots: 0,
    onsets: new Map(),
    slowdowns: SLOWDOWNS.map((config) => new Slowdown(config)),
    waits: new LongWaits(),
    path: new PathFailures(),
    pool: new PoolChurn(),
    refusals: new Refusals(),
    replies: new OutageDetector({ hasManyRoutes, mayPause: isAnonymous(edge.destination) }),
    connections: new OutageDetector({ hasManyRoutes, mayPause: true }),
  };
}

function withFinding<View extends Pick<NodeView, "health" | "figures">>(
  view: View,
  { cause, severity }: Finding,
): View {
  const { health, figures } = view;
  const isError = severity === "error";
  const isFailing = health === "failing" || (isError && !MAY_BE_INTENDED.includes(cause));
  return {
    ...view,
    health: isFailing ? "failing" : "degraded",
    figures:
      isError && figures.successRatio === 1 ? { ...figures, successRatio: undefined } : figures,
  };
}

/** Returns the most specific finding. */
function chooseFinding(
  { edge, path, slowdowns, waits }: TrackedEdge,
  outages: readonly Finding[],
): Finding | undefined {
  const outage = outages.find(({ cause }) => cause !== "stopped");
  if (path.isProven && (outage?.cause ?? "failing") === "failing" && outage?.reason === undefined)
    return describePath(edge, path, outage);
  if (outage !== undefined) return outage;
  const [stopped, waiting] = [outages.at(-1), describeWaits(edge, waits)];
  if (stopped !== undefined) return waiting ? { ...waiting, severity: stopped.severity } : stopped;
  const described = slowdowns.flatMap((slowdown) => describeSlowdown(edge, slowdown) ?? []);
  const slow = described.find(({ severity }) => severity !== undefined) ?? described[0];
  return slow?.severity !== undefined || hasSuccess(edge.sum)
    ? (slow ?? waiting)
    : (waiting ?? slow);
}

/** Unlike the detectors, this needs no steady traffic, and finds short freezes between many responses. */
function describeStalls({ edge, stalledSlots, frozenSlots }: TrackedEdge): Finding[] {
  // Only an agent at the server can recognize a blocking read.
  if (isOutside(edge.destination)) return [];
  const slots = stalledSlots.filter(Boolean).length;
  const isFrozen = frozenSlots >= FROZEN_SLOTS_MIN;
  if (!isFrozen && slots < STALLED_SLOTS_MIN) return [];
  const finding = describeOutage(
    edge,
    { cause: "unanswered", bad: 0, calls: 0, slots: isFrozen ? frozenSlots : slots },
    false,
  );
  if (isFrozen) return [finding];
  return [{ ...finding, message: "the server repeatedly stops responding for over 1 s" }];
}
