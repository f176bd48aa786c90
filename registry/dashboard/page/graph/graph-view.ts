// The graph, or the table of its edges. URL parameters: `edge` (the selection), `as`, `window`, and
// the fields of a Scope.
import type { EdgeView, GraphView, LiveView, NodeView } from "#agent/api/session/edges.ts";
import { addressWith, go, link } from "#registry/dashboard/page/ui/address.ts";
import { h } from "#registry/dashboard/page/ui/dom.ts";
import { nodeAddress } from "#registry/dashboard/page/ui/parts.ts";
import type { View, ViewKind } from "#registry/dashboard/page/ui/view.ts";
import { EdgeTable } from "#registry/dashboard/page/views/edge-table.ts";
import { EdgeDetail } from "./edge-detail.ts";
import { GraphDrawing } from "./graph.ts";
import { GROUP, type Scope, type Scoped, scoped } from "./graph-scope.ts";
import { GraphTools, scopeOf } from "./graph-tools.ts";

export const GRAPH: ViewKind = { path: "", title: "Graph", open: (closed) => new Graph(closed) };

const closePanel = (): void => go(addressWith({ edge: undefined }));

const openGroup = (id: string): void =>
  go(addressWith({ edge: undefined, open: id.slice(GROUP.length) }));

function openNode({ id }: NodeView): void {
  if (id.startsWith(GROUP)) openGroup(id);
  else go(nodeAddress(id));
}

function openEdge({ id, source, destination }: EdgeView): void {
  if (id.startsWith(GROUP)) openGroup(destination.startsWith(GROUP) ? destination : source);
  else go(addressWith({ edge: id }));
}

class Graph implements View {
  readonly element: HTMLElement;
  readonly #tools = new GraphTools();
  readonly #drawing = new GraphDrawing({ onSelect: openNode, onSelectEdge: openEdge });
  readonly #table = new EdgeTable({
    caption: "Edges",
    ends: { source: "From", destination: "To" },
    empty: "No edge has traffic that matches these filters.",
  });
  readonly #side = h("aside", { class: "side", "aria-label": "Details", hidden: true });
  readonly #empty = h("div", { class: "empty", hidden: true });
  readonly #canvas = h("div", { class: "canvas" }, this.#drawing.element, this.#empty);
  #params = new URLSearchParams();
  #live: LiveView | undefined;
  #scoped: Scoped | undefined;
  #scopeText = "";
  /** The id of the selection, and whether the graph has it. */
  #selected = "";
  #detail: EdgeDetail | undefined;

  constructor(signal: AbortSignal) {
    const parts = [this.#tools.element, this.#canvas, this.#table.element];
    const stage = h("section", { class: "stage" }, ...parts);
    this.element = h("div", { class: "graph-view" }, stage, this.#side);
    addEventListener("keydown", ({ key }) => key === "Escape" && closePanel(), { signal });
  }

  showParams(params: URLSearchParams): void {
    this.#params = params;
    this.#canvas.hidden = params.get("as") === "table";
    this.#table.element.hidden = !this.#canvas.hidden;
    this.#tools.showParams(params);
    if (this.#live !== undefined) this.showLive(this.#live);
  }

  showSearch(text: string): void {
    this.#drawing.search(text);
  }

  showLive(live: LiveView): void {
    this.#live = live;
    const { graph } = live;
    const edge = graph.edges.find(({ id }) => id === this.#params.get("edge"));
    const { scope, part } = this.#scope(graph, edge);
    this.#showSelection(graph, edge);
    if (edge !== undefined) this.#detail?.show(edge);
    if (this.#canvas.hidden) {
      this.#tools.show(graph, scope, {
        ...part,
        drawn: { ...graph, nodes: part.nodes },
        groups: new Map(),
        cut: 0,
      });
      this.#table.show(graph, part.edges);
      return;
    }
    const scopeText = JSON.stringify(scope);
    this.#tools.show(graph, scope, part);
    this.#drawing.show(part.drawn, part.groups, scopeText !== this.#scopeText);
    [this.#scoped, this.#scopeText] = [part, scopeText];
    this.#showEmpty(graph, part);
  }

  /**
   * The scope from the URL. If that hides the selected edge, the graph focuses on its destination
   * instead.
   */
  #scope(graph: GraphView, edge?: EdgeView): { scope: Scope; part: Scoped } {
    const before = this.#scoped?.drawn;
    const requested = scopeOf(this.#params);
    const part = scoped(graph, requested, before);
    if (edge === undefined || part.drawn.edges.some(({ id }) => id === edge.id))
      return { scope: requested, part };
    const scope = { focus: edge.destination, group: requested.group };
    return { scope, part: scoped(graph, scope, before) };
  }

  #showEmpty(graph: GraphView, { drawn, groups }: Scoped): void {
    this.#empty.hidden = drawn.edges.length + groups.size > 0;
    const [title, text, command] = emptyTexts(graph, drawn);
    if (this.#empty.hidden || this.#empty.firstChild?.textContent === title) return;
    const next = command === undefined ? [] : [h("code", {}, command)];
    this.#empty.replaceChildren(h("h2", {}, title), h("p", {}, text), ...next);
  }

  #showSelection(graph: GraphView, edge?: EdgeView): void {
    const requested = this.#params.get("edge");
    const selected = requested === null ? "" : `${requested} ${edge !== undefined}`;
    if (selected === this.#selected) return;
    this.#selected = selected;
    const hadFocus = this.#side.contains(document.activeElement);
    this.#drawing.select(edge?.id);
    this.#detail = edge && new EdgeDetail(edge, graph, closePanel);
    this.#side.hidden = requested === null;
    this.#side.replaceChildren(this.#detail?.element ?? missingPanel(requested ?? ""));
    if (this.#detail !== undefined) this.#detail.focus();
    else if (hadFocus) this.#drawing.focus();
  }
}

function emptyTexts(graph: GraphView, drawn: GraphView): [string, string, string?] {
  if (graph.nodes.length === 0)
    return [
      "No service is declared yet",
      "Declare a Workload, and its services appear here:",
      "meshctl apply -f workloads.yaml",
    ];
  if (graph.edges.length === 0)
    return [
      "No traffic in this time window",
      "Choose a longer window, or check that the agents are connected:",
      "meshctl status",
    ];
  return drawn.nodes.length === 0
    ? ["Nothing found", "No edge and no service matches these filters."]
    : ["No traffic here", "These services have no calls in this time window."];
}

const missingPanel = (id: string): HTMLElement =>
  h(
    "div",
    { class: "detail missing" },
    h("h2", {}, "Not in the graph"),
    h("p", { class: "mono" }, id),
    h("p", {}, "This edge has no calls in this time window, or its service was deleted."),
    link(addressWith({ edge: undefined }), "Close the panel"),
  );
