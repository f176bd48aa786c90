// Types for the service graph: the limits of the agents' reports, and the views that the config
// server returns to operators and the dashboard. The file has only types and limits, so a data
// thread can import the histogram bounds without loading more.

import type { RolloutView } from "#agent/api/ironmesh/rollout-status.ts";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";

/**
 * Envoy's default histogram buckets (upper bounds). Istio's metrics use them for milliseconds and
 * for bytes.
 */
export const HISTOGRAM_BOUNDS: readonly number[] = [
  0.5, 1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 30_000, 60_000, 300_000, 600_000,
  1_800_000, 3_600_000,
];

/** The first bound of LATENCY_BOUNDS. A smaller quantile has no known precision. */
export const LATENCY_MIN_MS = 0.05;
const LATENCY_STEP_MAX = 1.26;
/**
 * The buckets in which agents count durations, in milliseconds: about ten for each factor of 10. They
 * subdivide HISTOGRAM_BOUNDS, so an export merges them into exactly Istio's buckets.
 */
export const LATENCY_BOUNDS: readonly number[] = [LATENCY_MIN_MS, ...HISTOGRAM_BOUNDS].flatMap(
  (lower, at) => {
    const ratio = (HISTOGRAM_BOUNDS[at] ?? lower) / lower;
    const length = Math.max(1, Math.ceil(Math.log(ratio) / Math.log(LATENCY_STEP_MAX)));
    return Array.from({ length }, (_, step) => lower * ratio ** (step / length));
  },
);

/**
 * Format version of EdgeReport. A server counts and ignores reports with an unknown version.
 * Servers are upgraded before agents.
 */
export const EDGES_FORMAT = 1;
export const EDGE_REPORT_INTERVAL_MS = 5_000;
/** Maximum edges per report, busiest first. The traffic of omitted edges is counted. */
export const EDGES_PER_REPORT_MAX = 1_000;
/** Maximum latency buckets of a report's edges, and of its breakdown. Each takes about 10 bytes. */
export const BUCKETS_PER_REPORT_MAX = 30_000;
/** Maximum kinds of failed responses per edge and report, most frequent first. */
export const FAILURES_PER_EDGE_MAX = 8;
/** A name or an identity that is not known, as Istio's metrics write it. */
export const UNKNOWN = "unknown";

/** The source of an ingress edge: a gateway's clients outside the mesh. No namespace has this name. */
export const INGRESS_CLIENTS = { workload: UNKNOWN, namespace: "(external)", identity: UNKNOWN };
/** Their node in the graph. */
export const INGRESS_NODE_ID = "external/ingress";
export const isIngress = ({
  source,
}: {
  readonly source: { readonly namespace: string };
}): boolean => source.namespace === INGRESS_CLIENTS.namespace;

/** For `tcp` and `udp`, connections are counted. A UDP flow counts as one connection. */
export type EdgeProtocol = "http" | "tcp" | "udp";

export const DIMENSIONS = ["version", "endpoint", "route"] as const;
export type Dimension = (typeof DIMENSIONS)[number];
export const BREAKDOWN_NAME_CHARS_MAX = 253;

/** GET /v1/graph?window=SECONDS&by=service|workload: a window of traffic as nodes and edges. */
export interface GraphView {
  readonly atMs: number;
  readonly windowSeconds: number;
  readonly nodes: readonly NodeView[];
  readonly edges: readonly EdgeView[];
  readonly notes: GraphNotes;
}
export const WINDOW_SECONDS_DEFAULT = 60;
export const WINDOW_SECONDS_MIN = 10;
export const WINDOW_SECONDS_MAX = 3_600;

/** The data missing from the graph, by cause. All counts are since the server started. */
export interface GraphNotes {
  /** Requests and connections that agents did not itemise. */
  readonly omitted: number;
  /** Edges that were dropped because the history was full. */
  readonly evicted: number;
  /** Samples rejected because the host is not entitled to report them, by reason. */
  readonly refused: { readonly [reason: string]: number };
  /** One sentence for each other config server whose traffic is missing. Absent: none. */
  readonly missing?: readonly string[];
  /** Set if the history is shorter than the window. Rates are averages over these seconds. */
  readonly historySeconds?: number;
}

/** `idle`: the window has no evidence of success or failure. */
export type Health = "ok" | "degraded" | "failing" | "idle";

export interface Figures {
  /** Total in the window. */
  readonly requests: number;
  readonly requestsPerSecond: number;
  /** Relative to the requests and connections that were not denied. Undefined: there were none. */
  readonly successRatio: number | undefined;
  /**
   * Share of all calls that got 401, 403 or 429, which count as neither success nor failure.
   * Undefined: no traffic.
   */
  readonly refusedRatio?: number | undefined;
  /** Of requests and TCP responses, within 12 % from LATENCY_MIN_MS on. Undefined without any. */
  readonly p50Ms: number | undefined;
  readonly p95Ms: number | undefined;
  readonly p99Ms: number | undefined;
  readonly connectionsPerSecond: number;
  readonly sentBytesPerSecond: number;
  readonly receivedBytesPerSecond: number;
  /** At a gateway, the total in the window, without unknown server names and other noise. Undefined: none. */
  readonly failedHandshakes?: number | undefined;
  /** Undefined without TCP or UDP traffic. */
  readonly connections?: ConnectionFigures | undefined;
}

/** Totals in the window, except for the rate. */
export interface ConnectionFigures {
  readonly opened: number;
  /** The endpoint could not be reached. */
  readonly failed: number;
  /** By the server, the network or a timeout. */
  readonly reset: number;
  readonly responsesPerSecond: number;
  /** Seconds that clients waited for a server that had stopped. */
  readonly stalls: number;
}

export interface NodeView {
  readonly id: string;
  readonly name: string;
  readonly namespace: string;
  /**
   * `workload`: backs no service. `host`: processes of no workload. `outside`: external to the
   * mesh.
   */
  readonly kind: "service" | "workload" | "host" | "external";
  /** Health of the node's inbound traffic. */
  readonly health: Health;
  readonly figures: Figures;
  readonly endpoints: number;
  readonly versions: readonly string[];
}

export interface EdgeView {
  readonly id: string;
  /** Node ids. */
  readonly source: string;
  readonly destination: string;
  readonly protocol: EdgeProtocol;
  readonly mtls: "all" | "some" | "none" | "unknown";
  readonly health: Health;
  readonly figures: Figures;
  /** Human-readable description of the problem. Undefined if there is none. */
  readonly problem: string | undefined;
  /** Set if the edge's server stalls. In a graph of services, also if the list of problems has it as slow. */
  readonly slow?: { readonly isStalled: boolean } | undefined;
  /** If calls are denied, the --from and --to arguments for `meshctl explain`. */
  readonly explain?: { readonly from: string; readonly to: string } | undefined;
  /** Set with `explain` if pods of Istio are called. Their cluster's denials have no id. */
  readonly isToPods?: true | undefined;
}

/** A workload's use of one host's agent, in that agent's last report. */
export interface AgentShare {
  readonly host: string;
  readonly namespace: string;
  readonly workload: string;
  /** The data threads that it kept busy. 0.5 is half of one thread's time. */
  readonly threads: number;
  /** Its part of the agent's busy time, from 0 to 1. */
  readonly share: number;
}
export const AGENT_SHARES_MAX = 1_000;

/** GET /v1/agent-shares?namespace=NAME. A namespace selects the hosts on which it has a row. */
export interface AgentSharesView {
  /** Busiest first, and at most AGENT_SHARES_MAX. */
  readonly rows: readonly AgentShare[];
  /** One sentence for each other config server whose agents are missing. */
  readonly missing: readonly string[];
}

/** Pushed to the dashboard every two seconds. */
export interface LiveView {
  readonly graph: GraphView;
  readonly mesh: { readonly version: number; readonly hosts: number; readonly connected: number };
  readonly rollouts: readonly RolloutView[];
  readonly problems: readonly LiveProblem[];
}

export interface LiveProblem extends MeshProblem {
  /** The words of its texts that are names of hosts. */
  readonly hosts: readonly string[];
  /** The version that made `change`. Undefined: the audit log does not have it. */
  readonly changeVersion?: number | undefined;
}

/** The dashboard's view of one service. */
export interface ServiceView {
  readonly host: string;
  readonly name: string;
  readonly namespace: string;
  readonly addresses: readonly string[];
  readonly ports: readonly {
    readonly port: number;
    readonly name: string;
    readonly protocol: string;
  }[];
  readonly endpoints: readonly EndpointView[];
  /** Resources that route or protect its traffic. `title` is `NAMESPACE/NAME`. */
  readonly policies: readonly {
    readonly kind: string;
    readonly title: string;
    readonly effect: string;
  }[];
  /** Newest first. */
  readonly changes: readonly {
    readonly version: number;
    readonly atMs: number;
    readonly user: string;
    readonly action: string;
  }[];
}

export interface EndpointView {
  /** `ADDRESS:PORT` for each port, as the breakdown names them. */
  readonly addresses: readonly string[];
  readonly host: string;
  readonly workload: string;
  readonly version: string | undefined;
  readonly identity: string | undefined;
  /** Whether its agent is connected to a config server. Undefined if it has no agent. */
  readonly isConnected: boolean | undefined;
}
