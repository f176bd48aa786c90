// Where nodes, edges and their labels stand: dagre decides. Callers stand above, or to the left of, what they call, whichever is
// drawn larger.
import { layout as arrange, Graph } from "@dagrejs/dagre";
import type { EdgeView, GraphView, NodeView } from "../../../../agent/api/session/edges.ts";
import { nameOf } from "../ui/format.ts";
import { EdgeRoutes, type Line, type Point, type Size } from "./edge-route.ts";
import { GROUP } from "./graph-scope.ts";

export const NODE = { width: 190, height: 64 } as const;
export const PILL = { width: 170, height: 24 } as const;
/** Above this, labels of edges that are well are hidden until asked for, and get no room of their own. */
export const LABELLED_EDGES_MAX = 40;
const MARGIN = 24;
/** In a crowd, the room for a call to oneself. */
const LOOP = { width: 16, height: 16 } as const;
/** Below this zoom the figures on cards and labels are too small to read. */
const LABELLED_ZOOM_MIN = 0.55;
export const NAME_CHARS_MAX = 20;
/** A narrower stage is a phone's. */
export const NARROW_WIDTH = 600;

export interface Layout {
  readonly width: number;
  readonly height: number;
  readonly rankdir: "LR" | "TB";
  /** Cards hold only a name, and labels have no room of their own. */
  readonly isCompact: boolean;
  readonly card: Size;
  /** Centres. */
  readonly nodes: ReadonlyMap<string, Point>;
  readonly edges: ReadonlyMap<string, { readonly line: Line; readonly label: Point }>;
  /** Services that no edge touches: listed, not drawn. */
  readonly quiet: readonly NodeView[];
}

/** The same nodes and edges have the same text: then nothing moves. */
export const shapeOf = ({ nodes, edges }: GraphView): string =>
  JSON.stringify([nodes.map(({ id }) => id), edges.map(({ id }) => id).sort()]);

/** Of both directions the one that fits the stage better; a crowd is laid out once and by the quicker ranking (half a second for a
 *  hundred services, of which a browser shows nothing else meanwhile). */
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

/** The same services stand in the same places, whatever is busiest or broken now. `crowdedGap`: between the ranks of a crowded layout. */
function layoutTowards(rankdir: Layout["rankdir"], view: GraphView, compactGap?: number): Layout {
  const nodes = [...view.nodes].sort(byId);
  const edges = [...view.edges].sort(byId);
  const touched = new Set(edges.flatMap(({ source, destination }) => [source, destination]));
  // A group is drawn even if all its calls stay inside it.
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
    ...{ rankdir, isCompact, card },
    nodes: new Map(graph.nodes().map((id) => [id, pointOf(graph.node(id))])),
    edges: edgesOf(graph, { rankdir, isCompact, card }),
    quiet: nodes.filter(({ id }) => !touched.has(id)),
  };
}

/** The room that dagre keeps free in the middle of an edge. */
function labelSpaceOf({ source, destination }: EdgeView, isCompact: boolean): object {
  if (isCompact && source !== destination) return {};
  return { ...(isCompact ? LOOP : PILL), labelpos: "c" };
}

/** dagre's order, and then the labels between two ranks of cards in the order of their ends. dagre leaves needless crossings there. */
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
