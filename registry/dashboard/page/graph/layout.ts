// Lays out nodes, edges and labels with dagre. Clients go above or to the left of their upstreams,
// whichever direction allows the larger zoom.
import { layout as arrange, Graph } from "@dagrejs/dagre";
import type { EdgeView, GraphView, NodeView } from "#agent/api/session/edges.ts";
import { nameOf } from "#registry/dashboard/page/ui/format.ts";
import { EdgeRoutes, type Line, type Point, type Size } from "./edge-route.ts";
import { GROUP } from "./graph-scope.ts";

export const NODE = { width: 190, height: 64 } as const;
export const PILL = { width: 170, height: 24 } as const;
/**
 * With more edges than this, the labels of healthy edges are shown only on demand and get no space
 * of their own.
 */
export const LABELLED_EDGES_MAX = 40;
const MARGIN = 24;
/** The space for a self-loop in a compact layout. */
const LOOP = { width: 16, height: 16 } as const;
/** Below this zoom the figures on cards and labels are too small to read. */
const LABELLED_ZOOM_MIN = 0.55;
export const NAME_CHARS_MAX = 20;
/** A narrower stage is treated as a phone. */
export const NARROW_WIDTH = 600;

export interface Layout {
  readonly width: number;
  readonly height: number;
  readonly rankdir: "LR" | "TB";
  /** Compact layout: cards show only a name, and labels have no space of their own. */
  readonly isCompact: boolean;
  readonly card: Size;
  /** The centre of each node. */
  readonly nodes: ReadonlyMap<string, Point>;
  readonly edges: ReadonlyMap<string, { readonly line: Line; readonly label: Point }>;
  /** Services without any edge. They are listed, not drawn. */
  readonly quiet: readonly NodeView[];
}

/** A key that is equal for graphs with the same nodes and edges, which need no new layout. */
export const shapeOf = ({ nodes, edges }: GraphView): string =>
  JSON.stringify([nodes.map(({ id }) => id), edges.map(({ id }) => id).sort()]);

/**
 * Lays the graph out in the direction that fits the stage better. A large graph is laid out only
 * once, with the faster ranker. Even that blocks the browser for half a second with a hundred
 * services.
 */
export function layoutOf(graph: GraphView, stage: Size): Layout {
  const zoomOf = ({ width, height }: Layout): number =>
    Math.min(stage.width / width, stage.height / height);
  const larger = (a: Layout, b: Layout): Layout => (zoomOf(a) >= zoomOf(b) ? a : b);
  const compactAcross = () => layoutTowards("LR", graph, stage.width < NARROW_WIDTH ? 36 : 150);
  if (graph.edges.length > LABELLED_EDGES_MAX) return compactAcross();
  const labelled = larger(layoutTowards("LR", graph), layoutTowards("TB", graph));
  if (!(zoomOf(labelled) < LABELLED_ZOOM_MIN)) return labelled;
  return larger(compactAcross(), layoutTowards("TB", graph, 48));
}

/**
 * Sorts by id, so that positions do not depend on current traffic or health. `compactGap` is the
 * gap between ranks, and selects the compact layout.
 */
function layoutTowards(rankdir: Layout["rankdir"], view: GraphView, compactGap?: number): Layout {
  const nodes = [...view.nodes].sort(byId);
  const edges = [...view.edges].sort(byId);
  const touched = new Set(edges.flatMap(({ source, destination }) => [source, destination]));
  // A group is drawn even if all its traffic stays inside it.
  for (const { id } of nodes) if (id.startsWith(GROUP)) touched.add(id);
  const isCompact = compactGap !== undefined;
  const chars = Math.max(
    0,
    ...nodes.map((node) => (touched.has(node.id) ? nameOf(node).length : 0)),
  );
  const card = isCompact
    ? { width: 52 + 10.5 * Math.min(chars, NAME_CHARS_MAX), height: 36 }
    : NODE;
  const graph = new Graph({ multigraph: true });
  graph.setGraph({
    rankdir,
    ranker: edges.length > LABELLED_EDGES_MAX ? "longest-path" : "network-simplex",
    nodesep: isCompact ? 12 : 30,
    edgesep: isCompact ? 8 : 22,
    ranksep: compactGap ?? 64,
    marginx: MARGIN,
    marginy: MARGIN,
  });
  for (const { id } of nodes) if (touched.has(id)) graph.setNode(id, { ...card });
  for (const edge of edges)
    graph.setEdge(edge.source, edge.destination, labelSpaceOf(edge, isCompact), edge.id);
  arrange(graph, { customOrder: untangle });
  const { width = 0, height = 0 } = graph.graph() as { width?: number; height?: number };
  return {
    width,
    height,
    rankdir,
    isCompact,
    card,
    nodes: new Map(graph.nodes().map((id) => [id, pointOf(graph.node(id))])),
    edges: edgesOf(graph, { rankdir, isCompact, card }),
    quiet: nodes.filter(({ id }) => !touched.has(id)),
  };
}

/** The space that dagre reserves in the middle of an edge. */
function labelSpaceOf({ source, destination }: EdgeView, isCompact: boolean): object {
  if (isCompact && source !== destination) return {};
  return { ...(isCompact ? LOOP : PILL), labelpos: "c" };
}

/**
 * Runs dagre's ordering, then sorts the labels between two ranks of cards by their ends. dagre
 * leaves needless crossings there.
 */
function untangle(graph: Graph, order: (graph: Graph) => void): void {
  order(graph);
  const positionOf = (id = "") => graph.node(id) as { rank: number; order: number; dummy?: string };
  for (const rank of Map.groupBy(graph.nodes(), (id) => positionOf(id).rank).values()) {
    if (!rank.every((id) => positionOf(id).dummy)) continue;
    const sorted = rank
      .map((id) => ({
        position: positionOf(id),
        from: positionOf(graph.predecessors(id)?.[0]).order,
        to: positionOf(graph.successors(id)?.[0]).order,
      }))
      .sort((a, b) => a.from - b.from || a.to - b.to || a.position.order - b.position.order);
    for (const [i, { position }] of sorted.entries()) position.order = i;
  }
}

function edgesOf(
  graph: Graph,
  { rankdir, isCompact, card }: Pick<Layout, "rankdir" | "isCompact" | "card">,
): Layout["edges"] {
  const centreOf = (id: string): Point => pointOf(graph.node(id));
  const labels = isCompact ? [] : graph.edges().map((edge) => pointOf(graph.edge(edge)));
  const routes = new EdgeRoutes(
    rankdir,
    { ...card, centres: graph.nodes().map(centreOf) },
    { ...PILL, centres: labels },
  );
  return new Map(
    graph.edges().map((edge) => {
      const placed = graph.edge(edge) as { points: Point[]; x?: number };
      const through = placed.points.slice(1, -1);
      const label = pointOf(placed.x === undefined ? through[through.length >> 1] : placed);
      const line =
        edge.v === edge.w
          ? routes.loop(centreOf(edge.v), label)
          : routes.between(centreOf(edge.v), through, centreOf(edge.w));
      return [edge.name ?? "", { line, label }];
    }),
  );
}

const byId = (a: { readonly id: string }, b: { readonly id: string }): number =>
  a.id < b.id ? -1 : 1;

const pointOf = (node: unknown): Point => {
  const { x, y } = node as Point;
  return { x, y };
};
