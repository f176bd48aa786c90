// Lays out nodes, edges and labels with dagre, in the most detailed style that the stage shows at a
// readable size. The layout is then spread over the stage.
import { layout as arrange, Graph } from "@dagrejs/dagre";
import type { EdgeView, GraphView, NodeView } from "#agent/api/session/edges.ts";
import { nameOf } from "#registry/dashboard/page/ui/format.ts";
import { EdgeRoutes, type Line, middleOf, type Point, type Size } from "./edge-route.ts";
import { GROUP, UNGROUPED_MAX } from "./graph-scope.ts";

export const PILL = { width: 184, height: 24 } as const;
/** At this zoom the smallest text, 12 px, has 11 px on the screen. */
export const READABLE_ZOOM = 0.92;
/** Limits the automatic zoom, so that two services do not fill the screen. */
export const FIT_ZOOM_MAX = 1.15;
/** With more edges than this, only the least detailed style is tried, with the faster ranker. */
export const DETAILED_EDGES_MAX = 60;
/** Limits the spreading, so that the edges of a small graph stay short. */
const SPREAD_MAX = 1.8;
const MARGIN = 14;
/** The space for a self-loop without a label. */
const LOOP = { width: 16, height: 16 } as const;
export const NAME_CHARS_MAX = 20;

/**
 * `labels`: every edge has space for its label. `figures`: cards show their figures, and labels are
 * drawn only where they cover nothing. `names`: cards show only a name.
 */
export type Detail = "labels" | "figures" | "names";

export interface Layout {
  readonly width: number;
  readonly height: number;
  readonly rankdir: "LR" | "TB";
  readonly detail: Detail;
  readonly card: Size;
  /** The centre of each node. */
  readonly nodes: ReadonlyMap<string, Point>;
  readonly edges: ReadonlyMap<string, { readonly line: Line; readonly label: Point }>;
}

/** The nodes without any edge, which are listed and not drawn. A group's traffic may stay inside it. */
export function quietNodes({ nodes, edges }: GraphView): NodeView[] {
  const ends = new Set(edges.flatMap(({ source, destination }) => [source, destination]));
  return nodes.filter(({ id }) => !ends.has(id) && !id.startsWith(GROUP));
}

/** Such a graph is laid out only once, in one direction. */
export const isLarge = (view: GraphView): boolean =>
  view.edges.length > DETAILED_EDGES_MAX &&
  view.nodes.length - quietNodes(view).length > UNGROUPED_MAX;

/** A key that is equal for graphs with the same nodes and edges, which need no new layout. */
export const shapeOf = ({ nodes, edges }: GraphView): string =>
  JSON.stringify([nodes.map(({ id }) => id), edges.map(({ id }) => id).sort()]);

/**
 * If no style fits, the result is the one that needs the least panning. A hundred services block
 * the browser for half a second.
 */
export function layoutOf(view: GraphView, stage: Size): Layout {
  const zoomOf = ({ width, height }: Size): number =>
    Math.min(stage.width / width, stage.height / height);
  const best = (detail: Detail): Arranged => {
    const [across, down] = [arranged(view, "LR", detail), arranged(view, "TB", detail)];
    // A wide stage suits the direction of reading, if that is not smaller.
    return zoomOf(across) >= Math.min(1, zoomOf(down)) ? across : down;
  };
  const mostDetailed = (): Arranged => {
    const details = view.edges.length > DETAILED_EDGES_MAX ? [] : (["labels", "figures"] as const);
    for (const detail of details) {
      const candidate = best(detail);
      if (zoomOf(candidate) >= READABLE_ZOOM) return candidate;
    }
    return best("names");
  };
  const chosen = isLarge(view) ? arranged(view, "LR", "names") : mostDetailed();
  const zoom = Math.max(READABLE_ZOOM, Math.min(FIT_ZOOM_MAX, zoomOf(chosen)));
  const { graph, width, height, ...style } = chosen;
  const x = spread(width, style.card.width, stage.width / zoom);
  const y = spread(height, style.card.height, stage.height / zoom);
  const place = (node: unknown): Point => ({
    x: x.at((node as Point).x),
    y: y.at((node as Point).y),
  });
  return {
    ...style,
    width: x.length,
    height: y.length,
    nodes: new Map(graph.nodes().map((id) => [id, place(graph.node(id))])),
    edges: edgesOf(graph, style, place),
  };
}

/** Stretches one axis towards `available`. The margins and the cards keep their size. */
function spread(length: number, card: number, available: number) {
  const fixed = MARGIN + card / 2;
  const inner = Math.max(1, length - 2 * fixed);
  const factor = Math.max(1, Math.min(SPREAD_MAX, (available - 2 * fixed - 2 * MARGIN) / inner));
  // Points outside the cards' centres, such as a loop's label, keep their distance to the border.
  const at = (value: number): number =>
    value + (factor - 1) * Math.min(inner, Math.max(0, value - fixed));
  return { length: length + (factor - 1) * inner, at };
}

type Style = Pick<Layout, "rankdir" | "detail" | "card">;
type Arranged = Style & Size & { readonly graph: Graph };

/** Sorts by id, so that positions do not depend on current traffic or health. */
function arranged(view: GraphView, rankdir: Layout["rankdir"], detail: Detail): Arranged {
  const edges = view.edges.toSorted(byId);
  const quiet = new Set(quietNodes(view));
  const nodes = view.nodes.filter((node) => !quiet.has(node)).sort(byId);
  const chars = Math.min(NAME_CHARS_MAX, Math.max(0, ...nodes.map((node) => nameOf(node).length)));
  const card =
    detail === "names"
      ? { width: 42 + 8.2 * chars, height: 24 }
      : { width: Math.max(168, 42 + 8.8 * chars), height: 50 };
  const graph = new Graph({ multigraph: true });
  graph.setGraph({
    rankdir,
    ranker: edges.length > DETAILED_EDGES_MAX ? "longest-path" : "network-simplex",
    nodesep: detail === "names" && rankdir === "LR" ? 5 : 16,
    edgesep: detail === "names" ? 10 : 14,
    ranksep: RANK_GAPS[detail][rankdir],
    marginx: MARGIN,
    marginy: MARGIN,
  });
  for (const { id } of nodes) graph.setNode(id, { ...card });
  for (const edge of edges)
    graph.setEdge(edge.source, edge.destination, labelSpaceOf(edge, detail), edge.id);
  arrange(graph, { customOrder: untangle });
  const { width = 0, height = 0 } = graph.graph() as Partial<Size>;
  return { graph, width: Math.max(1, width), height: Math.max(1, height), rankdir, detail, card };
}

const RANK_GAPS = {
  labels: { LR: 44, TB: 44 },
  figures: { LR: 64, TB: 30 },
  names: { LR: 56, TB: 28 },
} as const;

/** The space that dagre reserves in the middle of an edge. */
function labelSpaceOf({ source, destination }: EdgeView, detail: Detail): object {
  if (detail !== "labels" && source !== destination) return {};
  return { ...(detail === "labels" ? PILL : LOOP), labelpos: "c" };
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
  { rankdir, detail, card }: Style,
  pointOf: (node: unknown) => Point,
): Layout["edges"] {
  const centreOf = (id: string): Point => pointOf(graph.node(id));
  const labels = detail === "labels" ? graph.edges().map((edge) => pointOf(graph.edge(edge))) : [];
  const routes = new EdgeRoutes(
    rankdir,
    { ...card, centres: graph.nodes().map(centreOf) },
    { ...PILL, centres: labels },
  );
  return new Map(
    graph.edges().map((edge) => {
      const placed = graph.edge(edge) as { points: Point[]; x?: number };
      const [from, to] = [centreOf(edge.v), centreOf(edge.w)];
      // Every other point lies between two ranks of cards. Only labels and parallel edges need it.
      const isDirect = placed.x === undefined && graph.nodeEdges(edge.v, edge.w)?.length === 1;
      const through = placed.points.slice(1, -1).filter((_, i) => !isDirect || i % 2 === 1);
      const line =
        edge.v === edge.w
          ? routes.loop(from, pointOf(placed))
          : routes.between(from, through.map(pointOf), to);
      const label = placed.x === undefined ? middleOf(line) : pointOf(placed);
      return [edge.name ?? "", { line, label }];
    }),
  );
}

const byId = (a: { readonly id: string }, b: { readonly id: string }): number =>
  a.id < b.id ? -1 : 1;
