// Builds the traffic graph of services (or workloads) from a window of the edge history. Pure.
//
// Both ends of an edge may report it. The source's report is preferred, because it includes
// requests that never arrived. The destination's is used if the source has no agent. A client is
// drawn as the first service that it backs, so that chains stay connected.

import type { EdgeEnd, FailedResponse } from "#agent/api/messages/edge-report.ts";
import { isMeshOrImported, partnerOfHost } from "#agent/api/security/federation.ts";
import { isUserPrincipal } from "#agent/api/security/user-principals.ts";
import {
  EDGE_REPORT_INTERVAL_MS,
  type EdgeView,
  type GraphNotes,
  type GraphView,
  INGRESS_NODE_ID,
  isIngress,
  type NodeView,
  UNKNOWN,
  WINDOW_SECONDS_MIN,
} from "#agent/api/session/edges.ts";
import { remainder } from "#agent/contracts/health/call-outcome.ts";
import { DENIED_RATIO } from "#agent/contracts/health/health.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import { isPartnerNamespace } from "#agent/contracts/mesh/partner-namespace.ts";
import { mapSteps, type Steps } from "#agent/io/slices.ts";
import { principalOf } from "#agent/policy/authz/identity-parts.ts";
import { PLAINTEXT } from "#agent/policy/explain/directory.ts";
import type { MeshIndex, WorkloadFacts } from "#registry/model/mesh-index.ts";
import {
  deniedCallsRatioOf,
  failuresOf,
  figuresOf,
  isIdle,
  problemOf,
  rateHealth,
} from "./edge-figures.ts";
import { hasSuccess } from "./edge-outcomes.ts";
import {
  countDenials,
  countFrom,
  coveredSeconds,
  FIELD,
  FIELDS,
  type ReportedFault,
  type SummedEdge,
  type Window,
  windowBefore,
} from "./edge-record.ts";
import { withStalledServer } from "./edge-stalls.ts";

export interface GraphQuery {
  readonly nowMs: number;
  readonly windowSeconds: number;
  readonly by: "service" | "workload";
  /** Their endpoints do not count. */
  readonly downHosts?: ReadonlySet<string>;
}

interface WindowSum {
  readonly record: SummedEdge;
  readonly sum: Float64Array;
  readonly responses: readonly FailedResponse[];
  readonly faults: readonly ReportedFault[];
  /** The destination's records of the same calls. */
  readonly atDestination?: readonly WindowSum[];
}

type Node = Pick<NodeView, "id" | "name" | "namespace" | "kind">;

export interface Edge {
  readonly id: string;
  /** The hosts that reported its traffic. */
  readonly hosts: Set<string>;
  /** The workloads at its ends, as `NAMESPACE/NAME`. Both parts may be UNKNOWN. */
  readonly clients: Set<string>;
  readonly servers: Set<string>;
  readonly source: Node;
  readonly destination: Node;
  readonly isToPods: boolean;
  readonly protocol: EdgeView["protocol"];
  readonly sum: Float64Array;
  readonly responses: FailedResponse[];
  /** Those of both ends. */
  readonly faults: ReportedFault[];
  /** The hosts of the endpoints that got its calls, with true for those that reported failures. */
  readonly endpointHosts: Map<string, boolean>;
  readonly weights: { mutual_tls: number; none: number; unknown: number };
}

export function* graphOf(
  history: History & GraphNotes & { readonly sinceMs: number },
  facts: MeshIndex,
  query: GraphQuery,
): Steps<GraphView> {
  const { nowMs, windowSeconds, by } = query;
  const { omitted, evicted, refused, missing = [] } = history;
  const window = windowBefore(nowMs, windowSeconds * 1_000, EDGE_REPORT_INTERVAL_MS);
  const seconds = coveredSeconds(window, history.sinceMs) || windowSeconds;
  const naming = new Naming(facts, by);
  const sums = preferSourceReports(windowSumsOf(history, query));
  yield sums.length;
  const edges = merged(sums, naming);
  yield sums.length;
  const declared =
    by === "service" ? [...facts.services.keys()].map((host) => naming.service(host)) : [];
  const ends = edges.flatMap(({ source, destination }) => [source, destination]);
  const nodes = new Map<string, Node>();
  for (const node of [...declared, ...ends]) nodes.getOrInsert(node.id, node);
  const inbound = Map.groupBy(edges, ({ destination }) => destination.id);
  const idle = nodeFigures([], seconds);
  const figuresAt = (id: string) =>
    inbound.has(id) ? nodeFigures(inbound.get(id) ?? [], seconds) : idle;
  const views = yield* mapSteps(edges, (edge) =>
    withStalledServer(edgeView(edge, seconds), seconds),
  );
  const slowNodes = new Set(views.filter(({ slow }) => slow).map(({ destination }) => destination));
  const nodeViews = yield* mapSteps(nodes.values(), (node) =>
    nodeView(node, figuresAt(node.id), facts, query),
  );
  return {
    atMs: nowMs,
    windowSeconds,
    nodes: nodeViews
      .map(
        (node): NodeView =>
          node.health === "ok" && slowNodes.has(node.id) ? { ...node, health: "degraded" } : node,
      )
      .sort((a, b) => (a.id < b.id ? -1 : 1)),
    edges: views.sort(byHealthThenRate),
    notes: { omitted, evicted, refused, ...(missing.length === 0 ? {} : { missing }) },
  };
}

/** An edge that is failing, that has a failing path, or on which many requests are denied. */
export interface RedEdge extends Pick<Edge, "source" | "destination" | "protocol"> {
  readonly id: string;
  readonly health: "failing" | "degraded";
  readonly problem: string;
  /** Larger is worse. Failing is worse than denied. */
  readonly severity: number;
  /** The records of both ends with failed or denied requests, the most first. */
  readonly records: readonly SummedEdge[];
}

/**
 * The red edges in the shortest window. An edge that is red in a longer window was red in one of
 * these.
 */
export function redEdges(history: History, facts: MeshIndex, nowMs: number): RedEdge[] {
  const naming = new Naming(facts, "service");
  // An agent records a gateway's calls under its outbound edges.
  const sums = windowSumsOf(history, {
    nowMs,
    windowSeconds: WINDOW_SECONDS_MIN,
    by: "service",
  }).filter(({ record }) => !isIngress(record.facts));
  const bad = ({ sum }: Pick<WindowSum, "sum">): number => failuresOf(sum) + countDenials(sum);
  const witnesses = Map.groupBy(
    sums.filter((one) => bad(one) > 0).sort((a, b) => bad(b) - bad(a)),
    ({ record: { facts: one } }) =>
      edgeId(naming.caller(one.source), naming.called(one.service, one.destination), one.protocol),
  );
  return merged(preferSourceReports(sums), naming).flatMap((edge) => {
    const {
      id,
      health,
      figures,
      problem = "a path always fails",
    } = edgeView(edge, WINDOW_SECONDS_MIN);
    const { successRatio = 1 } = figures;
    const refusedRatio = deniedCallsRatioOf(edge.sum);
    const isRed = health === "failing" || (health === "degraded" && refusedRatio >= DENIED_RATIO);
    if (!isRed && Math.min(bad(edge), edge.sum[FIELD.pathFailures] ?? 0) === 0) return [];
    const { source, destination, protocol } = edge;
    const severity = health === "failing" ? 2 - successRatio : refusedRatio;
    const records = (witnesses.get(id) ?? []).map(({ record }) => record);
    const rating = health === "failing" ? health : "degraded";
    return [{ id, source, destination, protocol, health: rating, problem, severity, records }];
  });
}

interface History {
  readonly records: Iterable<SummedEdge>;
}

const windowSumsOf = (history: History, { nowMs, windowSeconds }: GraphQuery): WindowSum[] =>
  sumsIn(history, windowBefore(nowMs, windowSeconds * 1000, EDGE_REPORT_INTERVAL_MS));

function sumsIn(history: History, window: Window): WindowSum[] {
  return [...history.records].map((record) => {
    const sum = new Float64Array(FIELDS);
    record.sum(sum, window);
    const { host, facts } = record;
    const isToApp = facts.reporter === "destination";
    const isToAgent = !isToApp && facts.security === "mutual_tls";
    const faults = record.faultsIn(window).map((fault) => ({ ...fault, host, isToAgent, isToApp }));
    const responses = record.failedResponsesSince(window.firstSlot * window.slotMs);
    return { record, sum, responses, faults };
  });
}

/**
 * The sums of a window (FIELDS numbers) by the destination service's host, or UNKNOWN. Each request
 * counts once.
 */
export function sumsByService(history: History, window: Window): Map<string, Float64Array> {
  const sums = new Map<string, Float64Array>();
  for (const { record, sum } of countedOnce(history, window)) {
    if (isIngress(record.facts)) continue; // the gateway's outbound edges have the same calls
    const known = sums.get(record.facts.service);
    if (known === undefined) sums.set(record.facts.service, sum);
    else addTo(known, sum);
  }
  return sums;
}

/** The same by edge id in the graph of services, for the edges with responses. */
export function sumsByEdge(
  history: History,
  facts: MeshIndex,
  window: Window,
): [string, Float64Array][] {
  return edgesIn(history, facts, window)
    .filter(({ sum }) => countFrom(sum, 0) > 0)
    .map(({ source, destination, protocol, sum }) => [edgeId(source, destination, protocol), sum]);
}

/** The edges of the graph of services. */
export const edgesIn = (history: History, facts: MeshIndex, window: Window): Edge[] =>
  merged(countedOnce(history, window), new Naming(facts, "service"));

const countedOnce = (history: History, window: Window): WindowSum[] =>
  preferSourceReports(sumsIn(history, window));

/** Where both ends reported the same traffic, picks one end's records. */
function preferSourceReports(sums: readonly WindowSum[]): WindowSum[] {
  const callsKey = ({ record: { facts } }: WindowSum): string =>
    JSON.stringify([facts.source.identity, facts.service, facts.protocol]);
  const reported = new Set(
    sums
      .filter(({ record, sum }) => record.facts.reporter === "source" && !isIdle(sum))
      .map(callsKey),
  );
  const groups = Map.groupBy(sums, (windowSum) => {
    const { namespace, workload } = windowSum.record.facts.destination;
    return `${callsKey(windowSum)} ${namespace}/${workload}`;
  });
  return [...groups.values()].flatMap((group) => {
    const bySource = group.filter(({ record }) => record.facts.reporter === "source");
    const byDestination = group.filter(({ record }) => record.facts.reporter === "destination");
    const isSourceSilent = bySource.every(({ sum }) => isIdle(sum));
    const isDestinationSilent = byDestination.every(({ sum }) => isIdle(sum));
    if (bySource.length > 0 && (!isSourceSilent || isDestinationSilent))
      return [withStalls, withDenials, withFaults]
        .reduce((all, complete) => complete(all, byDestination), bySource as readonly WindowSum[])
        .map(withoutRetries);
    // No call of the client has ended at this workload, so these attempts were repeated elsewhere.
    return byDestination.filter(
      (failed) => !(hasOnlyFailed(failed.sum) && reported.has(callsKey(failed))),
    );
  });
}

/** A connection that fails over counts once, at its last endpoint. */
function withoutRetries(reported: WindowSum): WindowSum {
  const retried = reported.sum[FIELD.retriedDials] ?? 0;
  if (retried === 0) return reported;
  const sum = reported.sum.slice();
  for (const field of [FIELD.opened, FIELD.broken, FIELD.failedDials])
    sum[field] = remainder(sum[field] ?? 0, retried);
  return { ...reported, sum };
}

const hasOnlyFailed = (sum: Float64Array): boolean =>
  !hasSuccess(sum) && rateHealth(sum) === "failing";

/**
 * Replaces the source's stalls with the destination's. Only the destination sees whether the app has
 * read the request, which distinguishes a blocking read from a server that has stopped.
 */
function withStalls(
  bySource: readonly WindowSum[],
  byDestination: readonly WindowSum[],
): readonly WindowSum[] {
  if (byDestination[0]?.record.facts.protocol !== "tcp") return bySource;
  const stalls = byDestination.reduce((all, { sum }) => all + (sum[FIELD.stalls] ?? 0), 0);
  const busy = bySource.find(({ sum }) => !isIdle(sum));
  return bySource.map((reported) => ({
    ...reported,
    sum: reported.sum.with(FIELD.stalls, reported === busy ? stalls : 0),
  }));
}

/**
 * Adds the destination's denials, and its failed dials to the app. Such a connection closes without
 * a reason, so only the destination can report its outcome.
 */
function withDenials(
  bySource: readonly WindowSum[],
  byDestination: readonly WindowSum[],
): readonly WindowSum[] {
  if (bySource[0]?.record.facts.protocol === "http") return bySource;
  const total = (sums: readonly WindowSum[], field: number): number =>
    sums.reduce((all, { sum }) => all + (sum[field] ?? 0), 0);
  const [allOpened, allDenied] = [
    total(bySource, FIELD.opened),
    total(byDestination, FIELD.denied),
  ];
  // The destination's report does not name the clients' hosts, so each gets its share.
  const completed = bySource.map((reported) => {
    const sum = reported.sum.slice();
    const share = allOpened > 0 ? (sum[FIELD.opened] ?? 0) / allOpened : 1 / bySource.length;
    const denied = share * allDenied;
    sum[FIELD.denied] = (sum[FIELD.denied] ?? 0) + denied;
    for (const field of [FIELD.broken, FIELD.failedDials, FIELD.resets])
      sum[field] = remainder(sum[field] ?? 0, denied);
    // The two ends do not always count at the same moment.
    sum[FIELD.opened] = Math.max(sum[FIELD.opened] ?? 0, sum[FIELD.denied] ?? 0);
    return { ...reported, sum };
  });
  const [first, ...others] = completed;
  if (first === undefined) return completed;
  // A client that fails over learns of each failed dial, so a difference is only in the times of the reports.
  if (total(bySource, FIELD.retriedDials) === 0) {
    const unseen = total(byDestination, FIELD.failedDials) - total(completed, FIELD.failedDials);
    for (const field of [FIELD.broken, FIELD.failedDials])
      first.sum[field] = (first.sum[field] ?? 0) + Math.max(0, unseen);
  }
  const responses = [first, ...byDestination].flatMap((reported) => reported.responses);
  return [{ ...first, responses }, ...others];
}

/**
 * Adds the faults of the destination's agent. It also recognizes a failing path first, because it sees
 * the requests of all hosts.
 */
function withFaults(
  bySource: readonly WindowSum[],
  byDestination: readonly WindowSum[],
): readonly WindowSum[] {
  const busy = bySource.find(({ sum }) => !isIdle(sum));
  const [atSource = 0, atDestination = 0] = [bySource, byDestination].map((sums) =>
    sums.reduce((all, { sum }) => all + (sum[FIELD.pathFailures] ?? 0), 0),
  );
  const faults = byDestination.flatMap((reported) => reported.faults);
  return bySource.map((reported) => ({
    ...reported,
    sum: reported.sum.with(
      FIELD.pathFailures,
      reported === busy ? Math.max(atSource, atDestination) : 0,
    ),
    atDestination: reported === busy ? byDestination : [],
    faults: reported === busy ? [...reported.faults, ...faults] : reported.faults,
  }));
}

function merged(sums: readonly WindowSum[], naming: Naming): Edge[] {
  const edges = new Map<string, Edge>();
  const gateways = new Set(
    sums.flatMap(({ record: { facts } }) =>
      isIngress(facts) ? naming.caller(facts.destination).id : [],
    ),
  );
  const ownFaults = new Map<string, ReportedFault[]>();
  for (const reported of sums) {
    const { record, sum, responses, faults } = reported;
    const { source, destination, service, protocol, security } = record.facts;
    const isFromOutside = isIngress(record.facts);
    const [from, to] = isFromOutside
      ? [INGRESS, naming.caller(destination)]
      : [naming.client(record.facts), naming.called(service, destination)];
    // A gateway's own responses went nowhere, and its ingress edge has them.
    if (to === ELSEWHERE && security === UNKNOWN && gateways.has(from.id)) {
      ownFaults.getOrInsert(edgeId(INGRESS, from, protocol), []).push(...faults);
      continue;
    }
    const id = edgeId(from, to, protocol);
    let edge = edges.get(id);
    if (edge === undefined) {
      const weights = { mutual_tls: 0, none: 0, unknown: 0 };
      edge = {
        id,
        hosts: new Set(),
        clients: new Set(),
        servers: new Set(),
        source: from,
        destination: to,
        isToPods: !isFromOutside && naming.hasPods(service),
        protocol,
        sum: new Float64Array(FIELDS),
        responses: [],
        faults: [],
        endpointHosts: new Map(),
        weights,
      };
      edges.set(id, edge);
    }
    addTo(edge.sum, sum);
    if (!hasAttempts(sum)) continue;
    edge.hosts.add(record.host);
    edge.clients.add(`${source.namespace}/${source.workload}`);
    edge.servers.add(`${destination.namespace}/${destination.workload}`);
    edge.responses.push(...responses);
    edge.faults.push(...faults);
    addEndpointHosts(edge, reported.atDestination ?? [reported]);
    // Weighted by requests and connections. An open connection that only moves bytes gets a tiny
    // weight, so that its mTLS state still shows.
    edge.weights[security] += (sum[FIELD.requests] ?? 0) + (sum[FIELD.opened] ?? 0) + 1e-6;
  }
  for (const [id, faults] of ownFaults) edges.get(id)?.faults.push(...faults);
  return [...edges.values()];
}

function addEndpointHosts({ endpointHosts }: Edge, sums: readonly WindowSum[]): void {
  for (const { record, sum } of sums)
    if (record.facts.reporter === "destination" && hasAttempts(sum))
      endpointHosts.set(record.host, endpointHosts.get(record.host) || failuresOf(sum) > 0);
}

export const hasAttempts = (sum: Float64Array): boolean =>
  !isIdle(sum) || sum[FIELD.failedHandshakes] !== 0 || sum[FIELD.waitSeconds] !== 0;

/** These nodes stand for all unknown clients, and for all undeclared destinations. */
export const isAnonymous = ({ id }: Node): boolean => id.startsWith("external/");

/** True if no agent of the mesh reports the calls that this node receives. */
export const isOutside = ({ kind, name }: Node): boolean =>
  kind === "external" || Boolean(partnerOfHost(name));

const edgeId = (from: Node, to: Node, protocol: string): string =>
  `${from.id}>${to.id}>${protocol}`;

export function addTo(sum: Float64Array, more: Float64Array): void {
  for (let i = 0; i < FIELDS; i++) sum[i] = (sum[i] as number) + (more[i] as number);
}

/** Maps the ends of edges to graph nodes. */
class Naming {
  readonly #facts: MeshIndex;
  readonly #by: "service" | "workload";
  readonly #byIdentityAndHost = new Map<string, Map<string, WorkloadFacts[]>>();

  constructor(facts: MeshIndex, by: "service" | "workload") {
    this.#facts = facts;
    this.#by = by;
  }

  hasPods(service: string): boolean {
    return this.#facts.pods.behind(service).dialled.length > 0;
  }

  service(host: string): Node {
    const { name, namespace } = this.#facts.services.get(host) ?? { name: host, namespace: "" };
    const isOurs = isMeshOrImported(host) || this.#facts.endpointsOf(host).some((e) => e.hasAgent);
    return { id: `service/${host}`, name, namespace, kind: isOurs ? "service" : "external" };
  }

  #workload(namespace: string, name: string): Node {
    const [service] =
      this.#by === "service" ? (this.#facts.workload(namespace, name)?.services ?? []) : [];
    if (service !== undefined && this.#facts.services.has(service)) return this.service(service);
    return { id: `workload/${namespace}/${name}`, name, namespace, kind: "workload" };
  }

  /** A destination sees only an identity and a host. If several workloads have both, it cannot name one. */
  client({ reporter, source }: SummedEdge["facts"]): Node {
    const named = this.caller(source);
    if (reporter === "source") return named;
    const isAmbiguous = this.#namesakesOf(source).some(
      ({ namespace, name, labels }) =>
        this.#workload(namespace, taskWorkloadOf(name, labels) ?? name).id !== named.id,
    );
    return isAmbiguous ? identityNode(source.identity, source.namespace) : named;
  }

  /** The workloads with the client's identity, on the hosts of the workload that the report names. */
  #namesakesOf({ namespace, workload, identity }: EdgeEnd): readonly WorkloadFacts[] {
    const all = this.#facts.workloadsOf(identity);
    const guessed = this.#facts.workload(namespace, workload);
    if (guessed === undefined) return all;
    if (all.length <= guessed.hosts.size)
      return all.filter(({ hosts }) => !hosts.isDisjointFrom(guessed.hosts));
    const byHost = this.#byIdentityAndHost.getOrInsertComputed(identity, () => {
      const found = new Map<string, WorkloadFacts[]>();
      for (const one of all) for (const host of one.hosts) found.getOrInsert(host, []).push(one);
      return found;
    });
    return [...guessed.hosts].flatMap((host) => byHost.get(host) ?? []);
  }

  caller({ workload, namespace, identity }: EdgeEnd): Node {
    if (workload !== UNKNOWN) return this.#workload(namespace, workload);
    if (identity === UNKNOWN) return CLIENTS;
    if (isUserPrincipal(identity)) return { ...CLIENTS, id: identity, name: identity };
    if (isPartnerNamespace(namespace))
      return { ...CLIENTS, id: `identity/${identity}`, name: principalOf(identity) ?? "" };
    const host = this.#facts.hostOf(identity);
    if (host !== undefined) return { id: `host/${host}`, name: host, namespace: "", kind: "host" };
    const [known] = this.#facts.workloadsOf(identity);
    if (known !== undefined) return this.#workload(known.namespace, known.name);
    const service = this.#by === "service" ? this.#facts.pods.serviceOf(identity) : undefined;
    return service === undefined ? identityNode(identity, namespace) : this.service(service);
  }

  called(service: string, { workload, namespace, identity }: EdgeEnd): Node {
    if (this.#by === "workload" && workload !== UNKNOWN) return this.#workload(namespace, workload);
    if (this.#by === "workload" && this.#facts.pods.isTrusted(identity))
      return identityNode(identity, namespace);
    return service === UNKNOWN ? ELSEWHERE : this.service(service);
  }
}

const identityNode = (identity: string, namespace: string): Node => ({
  id: `identity/${identity}`,
  name: identity.slice(identity.lastIndexOf("/") + 1),
  namespace,
  kind: "workload",
});

const CLIENTS: Node = {
  id: "external/clients",
  name: "plaintext clients",
  namespace: "",
  kind: "external",
};
export const INGRESS: Node = {
  id: INGRESS_NODE_ID,
  name: "external clients",
  namespace: "",
  kind: "external",
};
const ELSEWHERE: Node = {
  id: "external/elsewhere",
  name: "outside the mesh",
  namespace: "",
  kind: "external",
};

function nodeFigures(inbound: readonly Edge[], windowSeconds: number) {
  const sum = new Float64Array(FIELDS);
  for (const edge of inbound) addTo(sum, edge.sum);
  return { health: rateHealth(sum), figures: figuresOf(sum, windowSeconds) };
}

function nodeView(
  node: Node,
  { health, figures }: Pick<NodeView, "health" | "figures">,
  facts: MeshIndex,
  { downHosts }: GraphQuery,
): NodeView {
  const service = node.id.startsWith("service/") ? node.id.slice("service/".length) : "";
  const endpoints =
    facts.imported(service)?.endpoints ??
    facts.endpointsOf(service).filter(({ host }) => !downHosts?.has(host));
  const versions = new Set(endpoints.flatMap(({ labels }) => labels["version"] ?? []));
  return {
    ...node,
    health,
    figures,
    endpoints: endpoints.length,
    versions: [...versions].sort(),
  };
}

function edgeView(
  { source, destination, isToPods, protocol, sum, responses, faults, weights }: Edge,
  windowSeconds: number,
): EdgeView {
  return {
    id: edgeId(source, destination, protocol),
    source: source.id,
    destination: destination.id,
    protocol,
    mtls: mtlsOf(weights),
    health: rateHealth(sum),
    figures: figuresOf(sum, windowSeconds),
    problem: problemOf(sum, responses, faults),
    ...(deniedCallsRatioOf(sum) > 0 && destination !== ELSEWHERE
      ? {
          explain: { from: explainNameOf(source), to: explainNameOf(destination) },
          ...(isToPods && { isToPods }),
        }
      : {}),
  };
}

/** A node's name for `meshctl explain`: a service's host, NAMESPACE/NAME of a workload, a SPIFFE ID or a host's name. */
export const explainNameOf = (node: Node): string =>
  node === CLIENTS || node === INGRESS ? PLAINTEXT : node.id.slice(node.id.indexOf("/") + 1);

function mtlsOf({ mutual_tls, none }: Edge["weights"]): EdgeView["mtls"] {
  if (mutual_tls > 0) return none > 0 ? "some" : "all";
  return none > 0 ? "none" : "unknown";
}

const HEALTH_ORDER = { failing: 0, degraded: 1, ok: 2, idle: 3 } as const;
/** Unhealthy edges first, then the busiest. */
export const byHealthThenRate = (a: EdgeView, b: EdgeView): number =>
  HEALTH_ORDER[a.health] - HEALTH_ORDER[b.health] ||
  b.figures.requestsPerSecond - a.figures.requestsPerSecond ||
  (a.id < b.id ? -1 : 1);
