// Tests the graph layout without a browser: the positions of services, lines and labels.
import { describe, expect, test } from "bun:test";
import fc from "fast-check";
import type { EdgeView, GraphView, NodeView } from "#agent/api/session/edges.ts";
import type { Line, Point, Size } from "./edge-route.ts";
import { scoped } from "./graph-scope.ts";
import {
  DETAILED_EDGES_MAX,
  type Layout,
  layoutOf,
  PILL,
  quietNodes,
  READABLE_ZOOM,
  shapeOf,
} from "./layout.ts";

const figures = {
  requests: 0,
  requestsPerSecond: 0,
  successRatio: undefined,
  p50Ms: undefined,
  p95Ms: undefined,
  p99Ms: undefined,
  connectionsPerSecond: 0,
  sentBytesPerSecond: 0,
  receivedBytesPerSecond: 0,
};
const node = (id: string): NodeView => ({
  id,
  name: id,
  namespace: "default",
  kind: "service",
  health: "ok",
  figures,
  endpoints: 1,
  versions: [],
});
const edge = (
  source: string,
  destination: string,
  protocol: "http" | "tcp" = "http",
): EdgeView => ({
  id: `${source}>${destination}>${protocol}`,
  source,
  destination,
  protocol,
  mtls: "all",
  health: "ok",
  figures,
  problem: undefined,
});
const graph = (ids: readonly string[], edges: readonly EdgeView[]): GraphView => ({
  atMs: 0,
  windowSeconds: 60,
  nodes: ids.map(node),
  edges,
  notes: { omitted: 0, evicted: 0, refused: {} },
});
const STAGE = { width: 1000, height: 700 };

const STAGES = [
  STAGE,
  { width: 375, height: 400 },
  { width: 9_000, height: 900 },
  { width: 2_000, height: 9_000 },
];

/** Builds a graph from strings like `a>b`. The first word of a name is its namespace. */
function graphOf(calls: readonly string[]): GraphView {
  const edges = calls.map((call) => edge(...(call.split(">") as [string, string, "tcp"?])));
  const ids = new Set(edges.flatMap(({ source, destination }) => [source, destination]));
  const nodes = [...ids].map((id) => ({ ...node(id), namespace: id.split("-")[0] ?? "" }));
  return { ...graph([], edges), nodes };
}

/** Points of the drawn curves, at most 3 pixels apart. */
function pointsOn(line: Line): Point[] {
  const points: Point[] = [];
  for (let i = 0; i + 3 < line.length; i += 3) {
    const [a, b, c, d] = line.slice(i, i + 4) as [Point, Point, Point, Point];
    const steps = Math.ceil(Math.hypot(d.x - a.x, d.y - a.y));
    for (let step = 0; step <= steps; step++) {
      const [t, u] = [step / steps, 1 - step / steps];
      const at = (k: "x" | "y") =>
        u * u * u * a[k] + 3 * u * t * (u * b[k] + t * c[k]) + t * t * t * d[k];
      points.push({ x: at("x"), y: at("y") });
    }
  }
  return points;
}

/** Distance from the border of a box. Negative inside the box. */
const distance = (point: Point, centre: Point, { width, height }: Size): number =>
  Math.max(Math.abs(point.x - centre.x) - width / 2, Math.abs(point.y - centre.y) - height / 2);

/** Lines that touch another card or label, or that miss their own. */
function faultsOf({ nodes, edges, card, detail }: Layout, calls: readonly EdgeView[]): string[] {
  // A group's stack of cards extends 3 pixels further. Only one style reserves space for labels.
  const boxes = [
    ...[...nodes].map(([id, at]) => ({ id, at, size: card, gap: 4 })),
    ...[...(detail === "labels" ? edges : [])].map(([id, one]) => ({
      id,
      at: one.label,
      size: PILL,
      gap: 3,
    })),
  ];
  return calls.flatMap(({ id, source, destination }) => {
    const { line, label } = edges.get(id) as { line: Line; label: Point };
    const points = pointsOn(line);
    const [xs, ys] = [line.map(({ x }) => x), line.map(({ y }) => y)];
    const [left, right] = [Math.min(...xs), Math.max(...xs)];
    const [top, bottom] = [Math.min(...ys), Math.max(...ys)];
    const touched = boxes.filter(({ id: other, at, size, gap }) => {
      const nearest = {
        x: Math.max(left, Math.min(right, at.x)),
        y: Math.max(top, Math.min(bottom, at.y)),
      };
      // A card's second self-loop passes the label of its first.
      const isOwn =
        source === destination ? other.startsWith(`${source}>${source}>`) : other === id;
      if (isOwn || distance(nearest, at, size) >= gap) return false;
      const least = other === source || other === destination ? -0.1 : gap;
      return points.some((point) => distance(point, at, size) < least);
    });
    const endsAt = (i: number, end: string): boolean =>
      Math.abs(distance(line.at(i) as Point, nodes.get(end) as Point, card)) < 0.1;
    const hasLabel = points.some(({ x, y }) => Math.hypot(x - label.x, y - label.y) < 6);
    return [
      ...touched.map((box) => `${id} touches ${box.id}`),
      ...(endsAt(0, source) && endsAt(-1, destination) ? [] : [`${id} misses its cards`]),
      ...(hasLabel ? [] : [`${id} misses its label`]),
    ];
  });
}

const SHOP = "web>cart web>catalog web>payments cart>catalog cart>orders orders>payments";
/** 12 namespaces of 25 services, as in test/support/telemetry/showcase.ts. */
const COMPANY = Array.from({ length: 12 }, (_, t) => [
  ...Array.from({ length: 24 }, (_, i) => `t${t}-${i >> 2}>t${t}-${i + 1}`),
  ...[2 * t + 1, 2 * t + 2, t % 3 === 2 ? t + 1 : 12].flatMap((other, i) =>
    other < 12 ? `t${t}-${i + 1}>t${other}-0` : [],
  ),
]).flat();

describe("a line joins its own cards, and passes behind no other card or label", () => {
  const faultsOn = (view: GraphView, stages = STAGES): string[] =>
    stages.flatMap((stage) => faultsOf(layoutOf(view, stage), view.edges));

  test("in a shop", () => expect(faultsOn(graphOf(SHOP.split(" ")))).toEqual([]));

  test("with cycles, two protocols and self-loops", () => {
    const calls = "a>b a>b>tcp b>a a>c a>d b>b b>b>tcp c>c c>e e>a d>e".split(" ");
    expect(faultsOn(graphOf(calls))).toEqual([]);
  });

  test("where a line moves far sideways, just above another label", () => {
    const calls = "d>g c>f b>h a>h a>d c>b d>c d>e h>g c>g d>b".split(" ");
    expect(faultsOn(graphOf(calls))).toEqual([]);
  });

  test.each([
    ["as groups", {}, STAGES],
    ["with one group open", { open: "t2" }, STAGES.slice(0, 2)],
    ["without groups", { group: "none" }, [STAGE]],
  ])("among 300 services %s", (_, scope, stages) => {
    expect(faultsOn(scoped(graphOf(COMPANY), scope).drawn, stages)).toEqual([]);
  });

  test("in any small graph", () => {
    const name = fc.constantFrom(..."abcdefgh");
    const call = fc.tuple(name, name, fc.constantFrom("http", "tcp")).map((all) => all.join(">"));
    const calls = fc.uniqueArray(call, { minLength: 1, maxLength: 14, size: "max" });
    fc.assert(
      fc.property(calls, fc.constantFrom(...STAGES), (some, stage) => {
        expect(faultsOn(graphOf(some), [stage])).toEqual([]);
      }),
      { numRuns: 30 },
    );
  });
});

describe("the layout", () => {
  test("does not depend on the order of services and edges", () => {
    const ids = ["a", "b", "c", "d"];
    const edges = [edge("a", "b"), edge("a", "c"), edge("c", "d")];
    const one = layoutOf(graph(ids, edges), STAGE);
    const other = layoutOf(graph([...ids].reverse(), [...edges].reverse()), STAGE);
    for (const id of ids) expect(other.nodes.get(id)).toEqual(one.nodes.get(id) as never);
  });

  test("uses the direction that fits the viewport at the larger scale", () => {
    const chain = graph(["a", "b", "c", "d"], [edge("a", "b"), edge("b", "c"), edge("c", "d")]);
    const flat = layoutOf(chain, { width: 2000, height: 200 });
    const tall = layoutOf(chain, { width: 300, height: 1000 });
    expect(flat.width).toBeGreaterThan(flat.height);
    expect(tall.height).toBeGreaterThan(tall.width);
  });

  test.each([
    ["a shop", SHOP.split(" "), {}, "labels"],
    ["300 services as groups", COMPANY, {}, "labels"],
    ["a group of 25 services", COMPANY, { open: "t2" }, "names"],
    ["a chain of 7 services", [..."abcdef"].map((id, i) => `${id}>${"bcdefg"[i]}`), {}, "figures"],
  ])(
    "fits %s on a laptop at a readable size, and uses most of the stage",
    (_, calls, scope, style) => {
      const stage = { width: 1_360, height: 560 };
      const { width, height, detail } = layoutOf(scoped(graphOf(calls), scope).drawn, stage);
      const zoom = Math.min(stage.width / width, stage.height / height);
      expect<string>(detail).toBe(style);
      expect(zoom).toBeGreaterThanOrEqual(READABLE_ZOOM);
      expect(zoom).toBeLessThan(1.3);
    },
  );

  test("keeps labels clear of services and of each other", () => {
    const ids = ["a", "b", "c", "d", "e"];
    const edges = [
      edge("a", "b"),
      edge("a", "c"),
      edge("a", "d"),
      edge("b", "e"),
      edge("a", "b", "tcp"),
    ];
    const { nodes, edges: placed, card } = layoutOf(graph(ids, edges), STAGE);
    const boxes = [
      ...[...nodes.values()].map((at) => ({ ...at, ...card })),
      ...[...placed.values()].map(({ label }) => ({ ...label, ...PILL })),
    ];
    expect(boxes).toHaveLength(10);
    for (const [i, a] of boxes.entries())
      for (const b of boxes.slice(i + 1)) {
        const isApart =
          Math.abs(a.x - b.x) >= (a.width + b.width) / 2 - 1 ||
          Math.abs(a.y - b.y) >= (a.height + b.height) / 2 - 1;
        expect(isApart).toBe(true);
      }
  });

  test("orders a service's labels like its destinations, so that its lines do not cross", () => {
    const { nodes, edges } = layoutOf(graphOf(SHOP.split(" ")), STAGE);
    const isLeft = (a?: Point, b?: Point): boolean => (a?.x ?? 0) < (b?.x ?? 0);
    const labelTo = (callee: string) => edges.get(`cart>${callee}>http`)?.label;
    expect(isLeft(labelTo("catalog"), labelTo("orders"))).toBe(
      isLeft(nodes.get("catalog"), nodes.get("orders")),
    );
  });

  test("lists services without edges separately, and draws cycles and self-loops", () => {
    const view = graph(["a", "b", "alone"], [edge("a", "b"), edge("b", "a"), edge("a", "a")]);
    const { nodes, edges } = layoutOf(view, STAGE);
    expect(quietNodes(view).map(({ id }) => id)).toEqual(["alone"]);
    expect([...nodes.keys()]).toEqual(["a", "b"]);
    for (const { line } of edges.values()) expect(line.length).toBeGreaterThan(1);
  });

  test("holds a hundred services with hundreds of edges", () => {
    const ids = Array.from({ length: 100 }, (_, i) => `s${i}`);
    const edges = ids.flatMap((id, i) =>
      [13, 29, 41].flatMap((step) => (i + step < 100 ? [edge(id, `s${i + step}`)] : [])),
    );
    expect(edges.length).toBeGreaterThan(DETAILED_EDGES_MAX);
    const layout = layoutOf(graph(ids, edges), STAGE);
    expect(layout.nodes.size).toBe(100);
    expect(faultsOf(layout, edges)).toEqual([]);
  });

  test("changes only when services or edges come or go", () => {
    const before = graph(["a", "b"], [edge("a", "b")]);
    const busier = { ...before, edges: [{ ...edge("a", "b"), health: "failing" as const }] };
    expect(shapeOf(busier)).toBe(shapeOf(before));
    expect(shapeOf(graph(["a", "b"], []))).not.toBe(shapeOf(before));
  });
});
