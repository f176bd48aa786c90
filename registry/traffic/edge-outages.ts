// Tracks the outages of all edges, slot by slot, and describes them (docs/design/telemetry.md).
// Pure. An edge has one detector for its replies and one for its new connections, so that a busy
// pool cannot hide that no client can connect.

import { latencyText } from "#agent/api/operator/latency-text.ts";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { GraphView, NodeView } from "#agent/api/session/edges.ts";
import { interleave } from "#agent/base/interleave.ts";
import { describeMostFrequent, percent } from "./edge-figures.ts";
import { byHealthThenRate, type Edge, explainNameOf, hasAttempts, INGRESS } from "./edge-graph.ts";
import { connectionOutcomes, replyOutcomes, withHandshakes } from "./edge-outcomes.ts";
import { FIELD, FIELDS, MINUTE_MS, SLOT_MS } from "./edge-record.ts";
import type { LatencyBaselines } from "./latency-baselines.ts";
import { DECLINE_SLOTS_MAX, OutageDetector } from "./outage-detector.ts";
import type { Outage } from "./outage-rules.ts";
import { PoolChurn } from "./pool-churn.ts";
import type { RecentChanges } from "./recent-changes.ts";
import { followSlowdown, type Slowdown } from "./slowdown.ts";

/** At up to 6 KB each. */
const TRACKED_EDGES_MAX = 10_000;
/** The last successes before a change can reach the slots that begin this much later. */
const CHANGE_LAG_MS = 3 * SLOT_MS;
/** The operator may intend that traffic ends or is denied, so the error then becomes a warning. */
const ERROR_SLOTS = (15 * MINUTE_MS) / SLOT_MS;
/** The slots between an edge's first success and the detection that it replaces another edge. */
const MOVE_SLOTS = 6;
/** A server freezes repeatedly if this many of the last slots have stalls. One freeze reaches three. */
const STALLED_SLOTS_MIN = 4;
const STALL_HISTORY_SLOTS = 6;
/** A server is frozen after this many slots with stalls, and no response between them. */
const FROZEN_SLOTS_MIN = 3;
/** After a longer pause, the clients have given up. */
const PAUSE_SLOTS_MAX = MINUTE_MS / SLOT_MS;
const REVERT = "revert that change, which `meshctl auth audit` lists";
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
  slowdown?: Slowdown | undefined;
  readonly pool: PoolChurn;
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
  readonly #changes: RecentChanges;
  readonly #edges = new Map<string, TrackedEdge>();
  /** Oldest first. */
  readonly #problems = new Map<string, MeshProblem>();

  constructor(changes: RecentChanges) {
    this.#changes = changes;
  }

  /** Newest first, and interleaved by the client's namespace, because the list may be truncated. */
  get problems(): MeshProblem[] {
    const byNamespace = Map.groupBy(
      [...this.#problems].reverse(),
      ([id]) => this.#edges.get(id)?.edge.source.namespace,
    );
    return interleave(byNamespace.values()).map(([, problem]) => problem);
  }

  get isFull(): boolean {
    return this.#edges.size >= TRACKED_EDGES_MAX;
  }

  add(slot: TrafficSlot): void {
    this.#track(slot.edges.filter(({ sum }) => hasAttempts(sum)));
    const succeeding = [...this.#edges.values()].filter(({ successSlots }) => successSlots > 0);
    const replying = new Set(succeeding.map(({ edge }) => edge.destination.id));
    const started = new Set(
      succeeding
        .filter(({ successSlots }) => successSlots <= MOVE_SLOTS)
        .flatMap(({ edge }) => endsOf(edge)),
    );
    for (const [id, tracked] of this.#edges) {
      const problem = this.#evaluate(tracked, slot, replying, started);
      if (problem === undefined) this.#problems.delete(id);
      else this.#problems.set(id, problem);
    }
  }

  /** `replying` has the destinations with a success, and `started` the ends of new edges. */
  #evaluate(
    tracked: TrackedEdge,
    { startMs, isReporting, isRetired, baselines }: TrafficSlot,
    replying: ReadonlySet<string>,
    started: ReadonlySet<string>,
  ): MeshProblem | undefined {
    const { edge, idleSlots, replies, connections } = tracked;
    if (idleSlots > 0 && !edge.hosts.values().some((host) => isReporting(host, edge)))
      return undefined;
    const change = this.#changes.find(edge, startMs - CHANGE_LAG_MS, startMs + SLOT_MS);
    feedDetectors(tracked, change, replying.has(edge.destination.id));
    tracked.slowdown =
      idleSlots > 0 ? undefined : followSlowdown(tracked.slowdown, edge, change, baselines);
    const found = [connections, replies].flatMap((detector) => {
      const { outage } = detector;
      if (outage === undefined) return [];
      // A change has renamed an end, or routed the traffic to another service.
      const mayHaveMoved = outage.cause === "stopped" && outage.change && outage.slots < MOVE_SLOTS;
      if (!(mayHaveMoved && endsOf(edge).some((end) => started.has(end))))
        return describeOutage(edge, outage, detector === connections);
      detector.forget();
      return [];
    });
    found.push(...describeStalls(tracked));
    const problem = found.find(({ code }) => code !== "traffic_stopped") ?? found.at(-1);
    if (problem?.code === "traffic_stopped" && isRetired(edge))
      return { ...problem, severity: "warning" };
    return problem ?? describeSlowdown(tracked);
  }

  /** Marks the edges with an outage and their destinations, whose figures may still be good. */
  mark(graph: GraphView): GraphView {
    const nodes = new Map<string, MeshProblem>();
    const edges = graph.edges.map((edge) => {
      const problem = this.#problems.get(edge.id);
      if (problem?.severity !== "error") return edge;
      nodes.set(edge.destination, problem);
      return { ...withProblem(edge, problem), problem: edge.problem ?? problem.message };
    });
    return {
      ...graph,
      nodes: graph.nodes.map((node) => withProblem(node, nodes.get(node.id))),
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
      if (tracked.idleSlots > idleSlotsMax && !this.#problems.has(id)) this.#edges.delete(id);
    }
  }
}

function countSlot(tracked: TrackedEdge): void {
  const { edge, idleSlots } = tracked;
  const hasSuccess = idleSlots === 0 && replyOutcomes(edge.sum, edge.protocol).succeeded > 0;
  const hasStalls = idleSlots === 0 && edge.sum[FIELD.stalls] !== 0;
  tracked.hasReplied ||= hasSuccess;
  tracked.successSlots = hasSuccess ? tracked.successSlots + 1 : 0;
  tracked.stalledSlots = [...tracked.stalledSlots, hasSuccess && hasStalls].slice(
    -STALL_HISTORY_SLOTS,
  );
  if (hasSuccess || idleSlots > PAUSE_SLOTS_MAX) tracked.frozenSlots = 0;
  else if (hasStalls) tracked.frozenSlots++;
}

function feedDetectors(
  { edge, idleSlots, hasReplied, pool, replies, connections }: TrackedEdge,
  change: string | undefined,
  repliesToOthers: boolean,
): void {
  const { source, destination, protocol } = edge;
  const sum = idleSlots > 0 ? NO_TRAFFIC : edge.sum;
  const isUndeclared = isAnonymous(destination);
  // Only an agent at the server can recognize a blocking read.
  const mayBlock = protocol === "tcp" && destination.kind === "external" && repliesToOthers;
  // A gateway's failed dials are also on its outbound edges.
  const mayBeScan = source === INGRESS || (isAnonymous(source) && !hasReplied);
  const outcomes = { replies: replyOutcomes(sum, protocol), connections: connectionOutcomes(sum) };
  if (!isUndeclared && !isAnonymous(source)) pool.add(sum);
  if (pool.isChurning)
    outcomes.replies = { ...outcomes.replies, succeeded: 0, churned: outcomes.replies.succeeded };
  const calls = protocol === "http" ? "replies" : "connections";
  outcomes[calls] = withHandshakes(outcomes[calls], sum);
  replies.add(outcomes.replies, { change, mayBlock, isExposed: isUndeclared });
  connections.add(outcomes.connections, { change, mayBlock, isExposed: isUndeclared || mayBeScan });
}

const endsOf = ({ source, destination }: Edge): string[] => [
  `from ${source.id}`,
  `to ${destination.id}`,
];

/** These nodes stand for all unknown clients, and for all undeclared destinations. */
const isAnonymous = ({ id }: Edge["source"]): boolean => id.startsWith("external/");

function startTracking(edge: Edge): TrackedEdge {
  const hasManyRoutes = edge.source === INGRESS;
  return {
    edge,
    idleSlots: 0,
    successSlots: 0,
    stalledSlots: [],
    frozenSlots: 0,
    hasReplied: false,
    pool: new PoolChurn(),
    replies: new OutageDetector({ hasManyRoutes, mayPause: isAnonymous(edge.destination) }),
    connections: new OutageDetector({ hasManyRoutes, mayPause: true }),
  };
}

function withProblem<View extends Pick<NodeView, "health" | "figures">>(
  view: View,
  problem: MeshProblem | undefined,
): View {
  if (problem === undefined) return view;
  const { health, figures } = view;
  const isFailing =
    health === "failing" || ["traffic_failing", "traffic_unanswered"].includes(problem.code);
  return {
    ...view,
    health: isFailing ? "failing" : "degraded",
    figures: figures.successRatio === 1 ? { ...figures, successRatio: undefined } : figures,
  };
}

const titleOf = ({ kind, name, namespace }: Edge["source"]): string =>
  kind === "host" ? `host ${name}` : [namespace, name].filter(Boolean).join("/");

const placeOf = ({ source, destination, protocol }: Edge): string =>
  `${titleOf(source)} → ${titleOf(destination)} (${protocol})`;

function describeSlowdown({ edge, slowdown }: TrackedEdge): MeshProblem | undefined {
  if (slowdown?.usualP95Ms === undefined) return undefined;
  return {
    severity: "warning",
    code: "traffic_slow",
    place: placeOf(edge),
    message: `p95 is far above the usual ${latencyText(slowdown.usualP95Ms)}; this began when ${slowdown.change}`,
    hint: `${REVERT}; or run \`meshctl stat\``,
  };
}

/** Unlike the detectors, this needs no steady traffic, and finds short freezes between many responses. */
function describeStalls({ edge, stalledSlots, frozenSlots }: TrackedEdge): MeshProblem[] {
  // Only an agent at the server can recognize a blocking read.
  if (edge.destination.kind === "external") return [];
  const slots = stalledSlots.filter(Boolean).length;
  const isFrozen = frozenSlots >= FROZEN_SLOTS_MIN;
  if (!isFrozen && slots < STALLED_SLOTS_MIN) return [];
  const problem = describeOutage(edge, { cause: "unanswered", share: 0, slots }, false);
  if (isFrozen) return [problem];
  return [{ ...problem, message: "the server repeatedly stops responding for over 1 s" }];
}

const responseGroup = (cause: Outage["cause"]) =>
  cause === "denied" || cause === "rejected" ? cause : "failed";

function describeOutage(edge: Edge, outage: Outage, isOfConnections: boolean): MeshProblem {
  const { source, destination, protocol, responses } = edge;
  const { cause, slots, change } = outage;
  const connections = protocol === "udp" ? "flows" : "new connections";
  const calls = isOfConnections ? connections : "requests";
  const share = `${percent(outage.share)} of the ${calls}`;
  const most = protocol === "http" ? describeMostFrequent(responses, responseGroup(cause)) : "";
  const checkApp = `check the app of ${destination.name} and the network to it, and run \`meshctl check\` on its hosts`;
  const texts: Record<Outage["cause"], [message: string, hint: string]> = {
    failing: [`${share} fail${most}`, checkApp],
    unanswered: [`${protocol === "http" ? share : "the clients"} get no reply`, checkApp],
    denied: [
      `${share} are denied${most}, although they succeeded before`,
      `run \`meshctl explain --from ${explainNameOf(source)} --to ${explainNameOf(destination)}\``,
    ],
    rejected:
      (edge.sum[FIELD.failedHandshakes] ?? 0) > (edge.sum[FIELD.rejected] ?? 0)
        ? [
            `${share} fail in the TLS handshake, although they succeeded before`,
            "check the host names and certificates in `meshctl status --gateways`",
          ]
        : [
            `${share} are rejected${most}, although they succeeded before`,
            `check the routes and the app of ${destination.name}`,
          ],
    churning: [
      "pooled clients now reconnect after almost every reply, so the server may reject them",
      "check the server's log, its connection limit and the clients' credentials",
    ],
    stopped: [
      `steady ${isOfConnections ? `${calls} have` : "traffic has"} stopped`,
      `check that the client runs, and that it can resolve and reach ${destination.name}`,
    ],
  };
  const [message, hint] = texts[cause];
  const mayBeIntended = cause !== "failing" && cause !== "unanswered";
  return {
    severity: mayBeIntended && slots > ERROR_SLOTS ? "warning" : "error",
    code: `traffic_${cause === "churning" ? "rejected" : cause}`,
    place: placeOf(edge),
    message: change === undefined ? message : `${message}; this began when ${change}`,
    hint: change === undefined ? hint : `${REVERT}; or ${hint}`,
  };
}
