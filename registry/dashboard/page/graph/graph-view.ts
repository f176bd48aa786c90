// The graph view with its side panel. URL parameters: `node` or `edge` (the selection), `window`,
// and the fields of a Scope.
import type { BreakdownView } from "#agent/api/session/breakdown.ts";
import type { EdgeView, GraphView, LiveView, NodeView } from "#agent/api/session/edges.ts";
import { addressWith, go, link } from "#registry/dashboard/page/ui/address.ts";
import { h } from "#registry/dashboard/page/ui/dom.ts";
import { get, service } from "#registry/dashboard/page/ui/server.ts";
import type { View, ViewKind } from "#registry/dashboard/page/ui/view.ts";
import { breakdownUrl } from "#registry/dashboard/page/views/breakdown.ts";
import { Detail } from "./detail.ts";
import { EdgeDetail } from "./edge-detail.ts";
import { GraphDrawing } from "./graph.ts";
import { GROUP, type Scope, type Scoped, scoped } from "./graph-scope.ts";
import { GraphTools, scopeOf } from "./graph-tools.ts";
import { Overview } from "./overview.ts";

export const GRAPH: ViewKind = { path: "", title: "Graph", open: (closed) => new Graph(closed) };

/** Interval at which the selected service's stored data is refetched. */
const STORED_REFRESH_MS = 10_000;
const NO_SELECTION = { node: undefined, edge: undefined };

const openGroup = (id: string): void =>
  go(addressWith({ ...NO_SELECTION, open: id.slice(GROUP.length) }));

function choose(node: NodeView | undefined): void {
  if (node?.id.startsWith(GROUP)) openGroup(node.id);
  else go(addressWith({ ...NO_SELECTION, node: node?.id }));
}

function chooseEdge({ id, source, destination }: EdgeView): void {
  if (id.startsWith(GROUP)) openGroup(destination.startsWith(GROUP) ? destination : source);
  else go(addressWith({ ...NO_SELECTION, edge: id }));
}

class Graph implements View {
  readonly element: HTMLElement;
  readonly #tools = new GraphTools();
  readonly #drawing = new GraphDrawing({ onSelect: choose, onSelectEdge: chooseEdge });
  readonly #overview = new Overview({ onSelect: choose });
  readonly #side = h("aside", { class: "side", "aria-label": "Details" }, this.#overview.element);
  readonly #empty = h("div", { class: "empty", hidden: true });
  #params = new URLSearchParams();
  #live: LiveView | undefined;
  #scoped: Scoped | undefined;
  #scopeText = "";
  /** The id of the selection, and whether the graph has it. */
  #selected = "";
  #detail: Detail | EdgeDetail | undefined;
  /** Gets the focus back when the panel closes. */
  #opener: Element | null = null;
  #storedAtMs = 0;

  constructor(signal: AbortSignal) {
    const canvas = h("div", { class: "canvas" }, this.#drawing.element, this.#empty);
    const stage = h("section", { class: "stage" }, this.#tools.element, canvas);
    this.element = h("div", { class: "graph-view" }, stage, this.#side);
    addEventListener("keydown", ({ key }) => key === "Escape" && choose(undefined), { signal });
  }

  showParams(params: URLSearchParams): void {
    this.#params = params;
    this.#tools.showParams(params);
    if (this.#live !== undefined) this.showLive(this.#live);
  }

  showSearch(text: string): void {
    this.#drawing.search(text);
  }

  showLive(live: LiveView): void {
    this.#live = live;
    const { graph } = live;
    const node = graph.nodes.find(({ id }) => id === this.#params.get("node"));
    const edge = node ? undefined : graph.edges.find(({ id }) => id === this.#params.get("edge"));
    const { scope, part } = this.#scope(graph, node, edge);
    const scopeText = JSON.stringify(scope);
    this.#tools.show(graph, scope, part);
    this.#drawing.show(part.drawn, part.groups, scopeText !== this.#scopeText);
    [this.#scoped, this.#scopeText] = [part, scopeText];
    this.#overview.show(live, part.edges);
    this.#showSelection(graph, node, edge);
    this.#detail?.show(graph);
    if (Date.now() - this.#storedAtMs > STORED_REFRESH_MS) this.#loadStored(graph);
    this.#showEmpty(graph, part);
  }

  /**
   * The scope from the URL. If that hides the selection, the graph focuses on the selection
   * instead.
   */
  #scope(graph: GraphView, node?: NodeView, edge?: EdgeView): { scope: Scope; part: Scoped } {
    const before = this.#scoped?.drawn;
    const requested = scopeOf(this.#params);
    const part = scoped(graph, requested, before);
    const wanted = (node ?? edge)?.id;
    const { nodes, edges } = part.drawn;
    if (wanted === undefined || [...nodes, ...edges].some(({ id }) => id === wanted))
      return { scope: requested, part };
    const scope = { focus: edge?.destination ?? wanted, group: requested.group };
    return { scope, part: scoped(graph, scope, before) };
  }

  #showEmpty(graph: GraphView, { drawn, groups }: Scoped): void {
    this.#empty.hidden = drawn.edges.length + groups.size > 0;
    const [title, text, command] = emptyTexts(graph, drawn);
    if (this.#empty.hidden || this.#empty.firstChild?.textContent === title) return;
    const next = command === undefined ? [] : [h("code", {}, command)];
    this.#empty.replaceChildren(h("h2", {}, title), h("p", {}, text), ...next);
  }

  #showSelection(graph: GraphView, node?: NodeView, edge?: EdgeView): void {
    const requested = this.#params.get("node") ?? this.#params.get("edge");
    const selected = requested === null ? "" : `${requested} ${(node ?? edge) !== undefined}`;
    if (selected === this.#selected) return;
    if (this.#selected === "") this.#opener = document.activeElement;
    this.#selected = selected;
    const hadFocus = this.#side.contains(document.activeElement);
    this.#drawing.select((node ?? edge)?.id);
    const events = { onClose: () => choose(undefined), onSelect: choose };
    this.#detail = node ? new Detail(node, events) : edge && new EdgeDetail(edge, graph, events);
    const missing = requested === null ? undefined : missingPanel(requested);
    this.#side.replaceChildren(this.#detail?.element ?? missing ?? this.#overview.element);
    this.#side.scrollTop = 0;
    this.#storedAtMs = 0;
    if (this.#detail !== undefined) this.#detail.focus();
    else if (hadFocus) this.#returnFocus();
  }

  #returnFocus(): void {
    const opener = this.#opener as HTMLElement | null;
    if (this.element.contains(opener)) opener?.focus();
    else this.#drawing.focus();
  }

  #loadStored({ windowSeconds }: GraphView): void {
    const detail = this.#detail;
    if (!(detail instanceof Detail) || !detail.id.startsWith("service/")) return;
    this.#storedAtMs = Date.now();
    const host = detail.id.slice("service/".length);
    void get<BreakdownView>(breakdownUrl(host, windowSeconds)).then((view) => {
      if (typeof view !== "string") detail.showVersions(view);
    });
    service(host).then(
      (view) => detail.showStored(view, Date.now()),
      () => undefined, // the status bar already reports an unreachable server
    );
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
      "No traffic was reported yet",
      "Agents report their traffic every five seconds. Are they connected?",
      "meshctl status",
    ];
  return drawn.nodes.length === 0
    ? ["Nothing found", "No edge and no service matches these filters."]
    : ["No traffic here", "This server has no calls of these services from the last hour."];
}

const missingPanel = (id: string): HTMLElement =>
  h(
    "div",
    { class: "detail missing" },
    h("h2", {}, "Not in the graph"),
    h("p", { class: "mono" }, id),
    h("p", {}, "It was deleted, or this server has no calls of it from the last hour."),
    link(addressWith(NO_SELECTION), "Back to the overview"),
  );
