// The graph and its side panel. Parameters of the address: `node` or `edge` (the selection), `window` (seconds), `q` (search).
import type { GraphView, LiveView, NodeView } from "../../../agent/api/edges.ts";
import { addressWith, go } from "./address.ts";
import { Detail } from "./detail.ts";
import { h } from "./dom.ts";
import { EdgeDetail } from "./edge-detail.ts";
import { GraphDrawing } from "./graph.ts";
import { Overview } from "./overview.ts";
import { service } from "./server.ts";
import type { View, ViewKind } from "./view.ts";

export const GRAPH: ViewKind = { path: "", title: "Graph", open: (closed) => new Graph(closed) };

const WINDOWS: readonly (readonly [seconds: number, name: string])[] = [
  [60, "Last minute"],
  [300, "Last 5 minutes"],
  [900, "Last 15 minutes"],
  [3_600, "Last hour"],
];
/** What is stored of a chosen service is asked for again this often. */
const STORED_AGAIN_MS = 10_000;

/** The window of the live figures, in seconds. */
export const windowOf = (params: URLSearchParams): number =>
  WINDOWS.find(([seconds]) => `${seconds}` === params.get("window"))?.[0] ?? 60;

const choose = (node: NodeView | undefined): void =>
  go(addressWith({ node: node?.id, edge: undefined }));

class Graph implements View {
  readonly element: HTMLElement;
  readonly #drawing = new GraphDrawing({ onSelect: choose });
  readonly #overview = new Overview({ onSelect: choose });
  readonly #side = h("aside", { class: "side", "aria-label": "Details" }, this.#overview.element);
  readonly #empty = h("div", { class: "empty", hidden: true });
  readonly #search = h("input", { type: "search", "aria-label": "Find a service" });
  readonly #window = h(
    "select",
    { "aria-label": "Time window" },
    ...WINDOWS.map(([seconds, name]) => h("option", { value: seconds }, name)),
  );
  #params = new URLSearchParams();
  #detail: Detail | EdgeDetail | undefined;
  #graph: GraphView | undefined;
  #storedAtMs = 0;

  constructor(signal: AbortSignal) {
    const tools = h("div", { class: "tools" }, this.#search, this.#window);
    const stage = h("section", { class: "stage" }, this.#drawing.element, this.#empty, tools);
    this.element = h("div", { class: "graph-view" }, stage, this.#side);
    this.#search.placeholder = "Find a service";
    this.#search.addEventListener("input", () =>
      go(addressWith({ q: this.#search.value }), "replace"),
    );
    this.#window.addEventListener("change", () => go(addressWith({ window: this.#window.value })));
    addEventListener("keydown", ({ key }) => key === "Escape" && choose(undefined), { signal });
  }

  showParams(params: URLSearchParams): void {
    this.#params = params;
    this.#window.value = `${windowOf(params)}`;
    this.#search.value = params.get("q") ?? "";
    this.#drawing.search(this.#search.value);
    this.#showSelection();
  }

  showLive(view: LiveView): void {
    const { graph } = view;
    this.#graph = graph;
    this.#drawing.show(graph);
    this.#overview.show(view);
    this.#showSelection();
    this.#detail?.show(graph);
    if (Date.now() - this.#storedAtMs > STORED_AGAIN_MS) this.#loadStored();
    this.#showEmpty(graph);
  }

  #showEmpty({ nodes, edges }: GraphView): void {
    const isEmpty = edges.length === 0;
    this.#empty.hidden = !isEmpty;
    if (!isEmpty) return;
    const [title, next] =
      nodes.length === 0
        ? ["No service is declared yet", "meshctl apply -f workloads.yaml"]
        : ["No traffic was reported yet", "meshctl status"];
    this.#empty.replaceChildren(
      h("h2", {}, title),
      h(
        "p",
        {},
        nodes.length === 0
          ? "Declare a Workload, and what it serves shows up here:"
          : "Agents tell every five seconds of what goes through them. Are they connected?",
      ),
      h("code", {}, next),
    );
  }

  #showSelection(): void {
    const graph = this.#graph;
    const node = graph?.nodes.find(({ id }) => id === this.#params.get("node"));
    const edge = graph?.edges.find(({ id }) => id === this.#params.get("edge"));
    if (graph === undefined || (node ?? edge)?.id === this.#detail?.id) return;
    this.#drawing.select(node?.id);
    const events = { onClose: () => choose(undefined), onSelect: choose };
    this.#detail = node ? new Detail(node, events) : edge && new EdgeDetail(edge, graph, events);
    this.#detail?.show(graph);
    this.#side.replaceChildren((this.#detail ?? this.#overview).element);
    this.#side.scrollTop = 0;
    this.#detail?.focus();
    this.#loadStored();
  }

  #loadStored(): void {
    const detail = this.#detail;
    if (!(detail instanceof Detail) || !detail.id.startsWith("service/")) return;
    this.#storedAtMs = Date.now();
    service(detail.id.slice("service/".length)).then(
      (view) => detail.showStored(view, Date.now()),
      () => undefined, // the bar says that the server does not answer
    );
  }
}
