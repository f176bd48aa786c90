// Tests the graph's grouping, filtering and focus without a browser.
import { expect, test } from "bun:test";
import type { EdgeView, GraphView, NodeView } from "#agent/api/session/edges.ts";
import { DRAWN_EDGES_MAX, type Scope, scoped, UNGROUPED_MAX } from "./graph-scope.ts";

const figures = {
  requests: 600,
  requestsPerSecond: 10,
  successRatio: 1,
  refusedRatio: 0,
  p50Ms: 1,
  p95Ms: 2,
  p99Ms: 3,
  connectionsPerSecond: 0,
  sentBytesPerSecond: 0,
  receivedBytesPerSecond: 0,
};
const FAILING = {
  health: "failing",
  problem: "50 % failed",
  figures: { ...figures, requestsPerSecond: 30, successRatio: 0.5 },
} as const;

/** Source and destination are NAME.NAMESPACE. */
const edge = (source: string, destination: string, more: Partial<EdgeView> = {}): EdgeView => ({
  id: `${source}>${destination}`,
  source,
  destination,
  protocol: "http",
  mtls: "all",
  health: "ok",
  figures,
  problem: undefined,
  ...more,
});
function graphOf(edges: readonly EdgeView[]): GraphView {
  const ids = new Set(edges.flatMap(({ source, destination }) => [source, destination]));
  const nodes = [...ids].map((id): NodeView => {
    const [name = "", namespace = ""] = id.split(".");
    return {
      id,
      name,
      namespace,
      kind: "service",
      health: "ok",
      figures,
      endpoints: 1,
      versions: [],
    };
  });
  const notes = { omitted: 0, evicted: 0, refused: {} };
  return { atMs: 0, windowSeconds: 60, nodes, edges, notes };
}
const idsIn = (graph: GraphView, scope: Scope): string[] =>
  scoped(graph, scope).drawn.edges.map(({ id }) => id);

test("a focus includes upstream and downstream services, also through a cycle, but not their other edges", () => {
  const graph = graphOf(["ab", "bc", "cd", "dc", "bx", "yd"].map(([a = "", b = ""]) => edge(a, b)));
  expect(idsIn(graph, { focus: "c" })).toEqual(["b>c", "c>d", "d>c"]);
  expect(idsIn(graph, { focus: "b", hops: 2 })).toEqual(["a>b", "b>c", "c>d", "b>x"]);
});

test("filters are literal, ignore case, and combine", () => {
  const graph = graphOf([
    edge("a.shop", "b.bank", { mtls: "some" }),
    edge("c.shop", "d.shop", FAILING),
  ]);
  expect(idsIn(graph, { filter: " BANK " })).toEqual(["a.shop>b.bank"]);
  expect(idsIn(graph, { filter: ".*" })).toEqual([]);
  expect(idsIn(graph, { show: "plaintext" })).toEqual(["a.shop>b.bank"]);
  expect(idsIn(graph, { show: "problems", filter: "shop" })).toEqual(["c.shop>d.shop"]);
});

test("a group shows a failure between its members, and merged edges are weighted by their traffic", () => {
  const graph = graphOf([
    edge("a.shop", "b.shop", FAILING),
    edge("a.shop", "c.bank", { mtls: "none" }),
    edge("b.shop", "d.bank", FAILING),
  ]);
  const { nodes, edges } = scoped(graph, { group: "namespace" }).drawn;
  expect(nodes.map(({ name, health }) => `${name} ${health}`)).toEqual([
    "shop failing",
    "bank failing",
  ]);
  expect(edges).toMatchObject([{ health: "failing", mtls: "some", problem: "1 of 2 edges" }]);
  expect(edges[0]?.figures).toMatchObject({
    requestsPerSecond: 40,
    successRatio: 0.625,
    p95Ms: undefined,
  });
  const opened = scoped(graph, { group: "namespace", open: "bank" }).drawn;
  expect(opened.nodes.map(({ name }) => name)).toEqual(["c", "d", "shop"]);
});

test("many services in one namespace are grouped by name prefix", () => {
  const graph = graphOf(
    Array.from({ length: 299 }, (_, i) => edge(`t${i % 3}-${i}.all`, "hub.all")),
  );
  expect(scoped(graph, {}).drawn.nodes.map(({ name }) => name)).toEqual([
    "hub",
    "t0*",
    "t1*",
    "t2*",
  ]);
});

test.each([
  [undefined, UNGROUPED_MAX - 1],
  ["none", DRAWN_EDGES_MAX],
])(
  "with grouping %p, a truncated graph keeps the failing edge, and the same edges when their order changes",
  (group, count) => {
    const calls = Array.from({ length: 298 }, (_, i) => edge(`s${i}.all`, "hub.all"));
    const bad = edge("bad.all", "hub.all", FAILING);
    const first = scoped(graphOf([...calls, bad]), { group });
    expect(first.cut).toBe(299 - count);
    expect(first.drawn.edges).toContain(bad);
    const again = scoped(graphOf([bad, ...calls.toReversed()]), { group }, first.drawn);
    expect(new Set(again.drawn.edges)).toEqual(new Set(first.drawn.edges));
  },
);

test("a graph that no grouping helps shows the callers of a failing edge before busier edges", () => {
  const busy = Array.from({ length: 100 }, (_, i) => edge(`a${i}.all`, `b${i}.all`));
  const chain = [edge("web.all", "api.all"), edge("api.all", "cart.all")];
  const ids = idsIn(graphOf([...busy, ...chain, edge("cart.all", "db.all", FAILING)]), {});
  expect(ids).toEqual(expect.arrayContaining(chain.map(({ id }) => id)));
});
