// Tracks the outages of all edges, slot by slot, and describes them (ADR 161). Pure.
// An edge has one detector for its replies and one for its new connections, so that a busy pool
// cannot hide that no client can connect.

import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { GraphView, NodeView } from "#agent/api/session/edges.ts";
import { describeMostFrequent, isIdle, percent } from "./edge-figures.ts";
import { byHealthThenRate, type Edge, explainNameOf } from "./edge-graph.ts";
import { connectionOutcomes, replyOutcomes } from "./edge-outcomes.ts";
import { FIELD, MINUTE_MS, SLOT_MS } from "./edge-record.ts";
import { DECLINE_SLOTS_MAX, NO_OUTCOMES, type Outage, OutageDetector } from "./outage-detector.ts";
import type { RecentChanges } from "./recent-changes.ts";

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

interface TrackedEdge {
  /** As of its last slot with traffic. */
  edge: Edge;
  idleSlots: number;
  /** Consecutive slots with a success. */
  successSlots: number;
  /** For each of the last slots, whether it had both stalls and responses. */
  stalledSlots: readonly boolean[];
  readonly replies: OutageDetector;
  readonly connections: OutageDetector;
}

export interface TrafficSlot {
  readonly startMs: number;
  readonly edges: readonly Edge[];
  /** False if the host's reports of this slot may be lost, or an end of the edge is drained there. Its silence then means nothing. */
  isReporting(host: string, edge: Edge): boolean;
}

export class EdgeOutages {
  readonly #changes: RecentChanges;
  readonly #edges = new Map<string, TrackedEdge>();
  #problems = new Map<string, MeshProblem>();

  constructor(changes: RecentChanges) {
    this.#changes = changes;
  }

  get problems(): MeshProblem[] {
    return [...this.#problems.values()];
  }

  add({ startMs, edges, isReporting }: TrafficSlot): void {
    this.#track(edges.filter(({ sum }) => !isIdle(sum)));
    const succeeding = [...this.#edges.values()].filter(({ successSlots }) => successSlots > 0);
    const replying = new Set(succeeding.map(({ edge }) => edge.destination.id));
    const started = new Set(
      succeeding
        .filter(({ successSlots }) => successSlots <= MOVE_SLOTS)
        .flatMap(({ edge }) => endsOf(edge)),
    );
    this.#problems = new Map();
    for (const [id, { edge, idleSlots, stalledSlots, replies, connections }] of this.#edges) {
      if (idleSlots > 0 && !edge.hosts.values().some((host) => isReporting(host, edge))) continue;
      const { source, destination, protocol, sum } = edge;
      const context = {
        findChange: () =>
          this.#changes.find([source, destination], startMs - CHANGE_LAG_MS, startMs + SLOT_MS),
        // Only an agent at the server can recognize a blocking read.
        mayBlock:
          protocol === "tcp" && destination.kind === "external" && replying.has(destination.id),
      };
      replies.add(idleSlots > 0 ? NO_OUTCOMES : replyOutcomes(sum, protocol), context);
      connections.add(idleSlots > 0 ? NO_OUTCOMES : connectionOutcomes(sum), context);
      const found = [connections, replies].flatMap((detector) => {
        const { outage } = detector;
        if (outage === undefined) return [];
        // A change has renamed an end, or routed the traffic to another service.
        const mayHaveMoved =
          outage.cause === "stopped" && outage.change && outage.slots < MOVE_SLOTS;
        if (!(mayHaveMoved && endsOf(edge).some((end) => started.has(end))))
          return describeOutage(edge, outage, detector === connections);
        detector.forget();
        return [];
      });
      found.push(...describeStalls(edge, stalledSlots));
      const problem = found.find(({ code }) => code !== "traffic_stopped") ?? found.at(-1);
      if (problem !== undefined) this.#problems.set(id, problem);
    }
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
      else if (this.#edges.size < TRACKED_EDGES_MAX) this.#edges.set(edge.id, startTracking(edge));
    }
    for (const [id, tracked] of this.#edges) {
      const { edge, idleSlots } = tracked;
      const hasSuccess = idleSlots === 0 && replyOutcomes(edge.sum, edge.protocol).succeeded > 0;
      tracked.successSlots = hasSuccess ? tracked.successSlots + 1 : 0;
      const hasStalled = hasSuccess && edge.sum[FIELD.stalls] !== 0;
      tracked.stalledSlots = [...tracked.stalledSlots, hasStalled].slice(-STALL_HISTORY_SLOTS);
      if (idleSlots > DECLINE_SLOTS_MAX) this.#edges.delete(id);
    }
  }
}

const endsOf = ({ source, destination }: Edge): string[] => [
  `from ${source.id}`,
  `to ${destination.id}`,
];

/** These nodes stand for all unknown clients, and for all undeclared destinations. */
const isAnonymous = ({ id }: Edge["source"]): boolean => id.startsWith("external/");

function startTracking(edge: Edge): TrackedEdge {
  const isUndeclared = isAnonymous(edge.destination);
  return {
    edge,
    idleSlots: 0,
    successSlots: 0,
    stalledSlots: [],
    replies: new OutageDetector({ isExposed: isUndeclared, mayPause: isUndeclared }),
    connections: new OutageDetector({
      isExposed: isUndeclared || isAnonymous(edge.source),
      mayPause: true,
    }),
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

/** The detectors miss short freezes, because the responses between them outnumber the stalls. */
function describeStalls(edge: Edge, stalledSlots: readonly boolean[]): MeshProblem[] {
  // Only an agent at the server can recognize a blocking read.
  if (edge.destination.kind === "external") return [];
  const slots = stalledSlots.filter(Boolean).length;
  if (slots < STALLED_SLOTS_MIN) return [];
  const problem = describeOutage(edge, { cause: "unanswered", share: 0, slots }, false);
  return [{ ...problem, message: "the server repeatedly stops responding for over 1 s" }];
}

function describeOutage(edge: Edge, outage: Outage, isOfConnections: boolean): MeshProblem {
  const { source, destination, protocol, responses } = edge;
  const { cause, slots, change } = outage;
  const connections = protocol === "udp" ? "flows" : "new connections";
  const calls = isOfConnections ? connections : "requests";
  const share = `${percent(outage.share)} of the ${calls}`;
  const most = protocol === "http" ? describeMostFrequent(responses, cause === "failing") : "";
  const checkApp = `check the app of ${destination.name} and the network to it, and run \`meshctl check\` on its hosts`;
  const texts: Record<Outage["cause"], [message: string, hint: string]> = {
    failing: [`${share} fail${most}`, checkApp],
    unanswered: [`${protocol === "http" ? share : "the clients"} get no reply`, checkApp],
    denied: [
      `${share} are denied${most}, although they succeeded before`,
      `run \`meshctl explain --from ${explainNameOf(source)} --to ${explainNameOf(destination)}\``,
    ],
    rejected: [
      `${share} are rejected${most}, although they succeeded before`,
      `check the routes and the app of ${destination.name}`,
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
    code: `traffic_${cause}`,
    place: `${titleOf(source)} → ${titleOf(destination)} (${protocol})`,
    message: change === undefined ? message : `${message}; this began when ${change}`,
    hint:
      change === undefined ? hint : `\`meshctl resource undo\` reverts the last change; or ${hint}`,
  };
}
