// Selects the part of the graph to draw: applies focus, filters, grouping and an edge limit, in
// that order. Pure.
import type { EdgeView, Figures, GraphView, Health, NodeView } from "#agent/api/session/edges.ts";
import { callRate, HEALTH_ORDER } from "#registry/dashboard/page/ui/format.ts";

/**
 * About as many nodes as a laptop's screen shows readably. More nodes with traffic are grouped, or
 * else left out, unless the user chooses otherwise.
 */
export const UNGROUPED_MAX = 30;
/** The layout blocks the browser, and its time grows faster than the number of edges. */
export const DRAWN_EDGES_MAX = 250;
export const GROUP = "group/";

export interface Scope {
  /** A node id. Only its upstream and downstream nodes are drawn, up to `hops` edges from it. */
  readonly focus?: string | undefined;
  readonly hops?: number;
  /** Words that one end of an edge must contain. */
  readonly filter?: string | undefined;
  /** `problems` or `plaintext`. */
  readonly show?: string | undefined;
  /** `namespace`, `prefix` or `none`. Any other value groups only a large graph. */
  readonly group?: string | undefined;
  /** The group whose members are drawn. */
  readonly open?: string | undefined;
}

export interface Scoped {
  /** The graph to draw, with groups as nodes. */
  readonly drawn: GraphView;
  /** The edges and nodes in the scope, before grouping. */
  readonly edges: readonly EdgeView[];
  readonly nodes: readonly NodeView[];
  /** The members of each drawn group, by its id. */
  readonly groups: ReadonlyMap<string, readonly NodeView[]>;
  /** The number of edges that the limits leave out. */
  readonly cut: number;
}

/**
 * Applies a scope. `before` is the graph drawn last. Its edges survive the limit first, so that
 * changing rates cause no new layout.
 */
export function scoped(graph: GraphView, scope: Scope, before?: GraphView): Scoped {
  let { nodes, edges } = filtered(graph, scope);
  const keyOf = groupingOf(nodes, edges, scope.group);
  const opened = new Set(nodes.filter((one) => keyOf(one) === scope.open).map(({ id }) => id));
  if (scope.open !== undefined && opened.size > 0) {
    edges = edges.filter(
      ({ source, destination }) => opened.has(source) || opened.has(destination),
    );
    const ends = endsOf(edges);
    nodes = nodes.filter(({ id }) => opened.has(id) || ends.has(id));
  }
  const busy = endsOf(edges);
  const folded = nodes.filter(
    (one) => busy.has(one.id) && keyOf(one) && !opened.has(one.id) && one.id !== scope.focus,
  );
  const all = Map.groupBy(folded, (node) => `${GROUP}${keyOf(node)}`);
  const groups = new Map([...all].filter(([, members]) => members.length > 1));
  const groupOf = new Map([...groups].flatMap(([id, members]) => members.map((m) => [m.id, id])));
  const was = new Set(before?.edges.map(({ id }) => id));
  const rank = ({ id, health }: EdgeView): number =>
    2 * HEALTH_ORDER[health] + (was.has(id) ? 0 : 1);
  const between = foldedEdges(edges, groupOf).sort((a, b) => rank(a) - rank(b));
  const isLimited = keyOf === ungrouped && scope.group !== "none";
  const kept = (isLimited ? connectedPart(between) : between).slice(0, DRAWN_EDGES_MAX);
  const [keptEnds, allEnds] = [endsOf(kept), endsOf(between)];
  const arriving = Map.groupBy(edges, ({ destination }) => groupOf.get(destination));
  const drawnNodes = [
    ...nodes.filter(({ id }) => !groupOf.has(id) && (keptEnds.has(id) || !allEnds.has(id))),
    ...[...groups.keys()].map((id) => groupNode(id, arriving.get(id) ?? [])),
  ];
  const drawn = { ...graph, nodes: drawnNodes, edges: kept };
  return { drawn, nodes, edges, groups, cut: between.length - kept.length };
}

const endsOf = (edges: readonly EdgeView[]): Set<string> =>
  new Set(edges.flatMap(({ source, destination }) => [source, destination]));

/**
 * The edges among at most UNGROUPED_MAX nodes: the unhealthy edges, then their neighbours, so that
 * the drawing shows who is affected. `edges` is in order of preference.
 */
function connectedPart(edges: readonly EdgeView[]): EdgeView[] {
  const ids = new Set<string>();
  const newEnds = ({ source, destination }: EdgeView): number =>
    Number(!ids.has(source)) + Number(!ids.has(destination) && source !== destination);
  for (;;) {
    const fitting = edges.filter(
      (edge) => newEnds(edge) > 0 && ids.size + newEnds(edge) <= UNGROUPED_MAX,
    );
    const next =
      fitting.find(({ problem }) => problem !== undefined) ??
      fitting.find(({ destination }) => ids.has(destination)) ??
      fitting.find(({ source }) => ids.has(source)) ??
      fitting[0];
    if (next === undefined) return edges.filter((edge) => newEnds(edge) === 0);
    ids.add(next.source).add(next.destination);
  }
}

function filtered(graph: GraphView, scope: Scope): Pick<GraphView, "nodes" | "edges"> {
  const { focus, hops = 1, filter = "", show } = scope;
  const words = filter.trim().toLowerCase().split(/\s+/);
  const matches = ({ id, name, namespace }: NodeView): boolean =>
    words.every((word) =>
      `${name}.${namespace} ${id.slice(id.indexOf("/") + 1)}`.toLowerCase().includes(word),
    );
  const named = new Set(graph.nodes.filter(matches).map(({ id }) => id));
  const near = focus === undefined ? undefined : around(graph.edges, focus, hops);
  const edges = graph.edges.filter(
    (edge) =>
      (near?.has(edge) ?? true) &&
      (named.has(edge.source) || named.has(edge.destination)) &&
      (show !== "problems" || edge.problem !== undefined) &&
      (show !== "plaintext" || edge.mtls === "none" || edge.mtls === "some"),
  );
  const ends = endsOf(edges);
  const hasQuiet = focus === undefined && show !== "problems" && show !== "plaintext";
  const isRecorded = (id: string): boolean =>
    ends.has(id) || id === focus || (hasQuiet && named.has(id));
  return { nodes: graph.nodes.filter(({ id }) => isRecorded(id)), edges };
}

/**
 * The edges upstream and downstream of a node, transitively. Excludes an upstream node's other
 * outgoing edges.
 */
function around(edges: readonly EdgeView[], id: string, hops: number): Set<EdgeView> {
  const found = new Set<EdgeView>();
  for (const [from, to] of [
    ["source", "destination"],
    ["destination", "source"],
  ] as const) {
    const reached = new Set([id]);
    for (let hop = 0; hop < hops; hop++)
      for (const edge of edges.filter((one) => reached.has(one[from]))) {
        found.add(edge);
        reached.add(edge[to]);
      }
  }
  return found;
}

/** Returns a node's group, or an empty string for none. */
type Grouping = (node: NodeView) => string;
const byNamespace: Grouping = ({ kind, namespace }) => (kind === "host" ? "(hosts)" : namespace);
const byPrefix: Grouping = ({ kind, name }) =>
  kind === "host" ? "(hosts)" : `${name.split(/[-._]/)[0]}*`;
const ungrouped: Grouping = () => "";

function groupingOf(nodes: readonly NodeView[], edges: readonly EdgeView[], requested?: string) {
  if (requested === "namespace") return byNamespace;
  if (requested === "prefix") return byPrefix;
  if (requested === "none" || endsOf(edges).size <= UNGROUPED_MAX) return ungrouped;
  const ends = endsOf(edges);
  const services = nodes.filter(({ id, kind }) => kind === "service" && ends.has(id));
  // A grouping helps if no group holds most services, and if it leaves far fewer nodes.
  const helps = (keyOf: Grouping): boolean => {
    const sizes = [...Map.groupBy(services, keyOf).values()].map(({ length }) => length);
    return Math.max(...sizes) <= 0.8 * services.length && sizes.length <= services.length / 2;
  };
  return [byNamespace, byPrefix].find(helps) ?? ungrouped;
}

const worstOf = (edges: readonly EdgeView[]): Health =>
  edges.reduce<Health>(
    (a, { health }) => (HEALTH_ORDER[health] < HEALTH_ORDER[a] ? health : a),
    "idle",
  );

/** `arriving` includes the edges between the group's members, so a group never hides a failure. */
const groupNode = (id: string, arriving: readonly EdgeView[]): NodeView => ({
  id,
  name: id.slice(GROUP.length),
  namespace: "",
  kind: "service",
  health: worstOf(arriving),
  figures: summed(arriving),
  endpoints: 0,
  versions: [],
});

function foldedEdges(edges: readonly EdgeView[], groupOf: ReadonlyMap<string, string>): EdgeView[] {
  const moved = edges.flatMap((edge) => {
    const [from, to] = [groupOf.get(edge.source), groupOf.get(edge.destination)];
    if (from === undefined && to === undefined) return edge;
    const [source, destination] = [from ?? edge.source, to ?? edge.destination];
    return from === to
      ? []
      : { ...edge, id: `${GROUP}${source}>${destination}`, source, destination };
  });
  return [...Map.groupBy(moved, ({ id }) => id).values()].flatMap((same) => {
    const [first] = same;
    if (first === undefined || same.length === 1) return same;
    const health = worstOf(same);
    const problemCount = same.filter(({ problem }) => problem !== undefined).length;
    const locks = new Set(same.map(({ mtls }) => mtls).filter((mtls) => mtls !== "unknown"));
    const mtls = locks.size > 1 ? "some" : ([...locks][0] ?? "unknown");
    const problem = problemCount === 0 ? undefined : `${problemCount} of ${same.length} edges`;
    return { ...first, health, mtls, problem, figures: summed(same) };
  });
}

/**
 * Ratios are weighted by the rate of calls. Percentiles are omitted, because they cannot be merged
 * without their histograms.
 */
function summed(edges: readonly EdgeView[]): Figures {
  const sum = (of: (figures: Figures) => number): number =>
    edges.reduce((total, { figures }) => total + of(figures), 0);
  const served = (one: Figures): number => callRate(one) * (1 - (one.refusedRatio ?? 0));
  const ratio = (part: (one: Figures) => number, whole: (one: Figures) => number) =>
    sum(whole) > 0 ? sum((one) => part(one) * whole(one)) / sum(whole) : undefined;
  const ofConnections = (name: keyof NonNullable<Figures["connections"]>): number =>
    sum(({ connections }) => connections?.[name] ?? 0);
  return {
    connections: edges.find(({ figures }) => figures.connections) && {
      opened: ofConnections("opened"),
      failed: ofConnections("failed"),
      reset: ofConnections("reset"),
      responsesPerSecond: ofConnections("responsesPerSecond"),
      stalls: ofConnections("stalls"),
    },
    requests: sum((one) => one.requests),
    requestsPerSecond: sum((one) => one.requestsPerSecond),
    connectionsPerSecond: sum((one) => one.connectionsPerSecond),
    sentBytesPerSecond: sum((one) => one.sentBytesPerSecond),
    receivedBytesPerSecond: sum((one) => one.receivedBytesPerSecond),
    successRatio: ratio((one) => one.successRatio ?? 1, served),
    refusedRatio: ratio((one) => one.refusedRatio ?? 0, callRate),
    p50Ms: undefined,
    p95Ms: undefined,
    p99Ms: undefined,
  };
}
