// Draws the graph as SVG: services as cards, and traffic as labelled lines. It is redrawn only when
// nodes or edges change; figures update in place. Health is shown by colour, symbol and text, never
// by colour alone.

import type { EdgeView, GraphView, NodeView } from "#agent/api/session/edges.ts";
import { actionButton, h, setAttribute, svg } from "#registry/dashboard/page/ui/dom.ts";
import { hasTraffic } from "#registry/dashboard/page/ui/format.ts";
import { cardTowards } from "./card-keys.ts";
import { type DrawnNode, drawNode } from "./graph-card.ts";
import { type DrawnEdge, drawEdge } from "./graph-edge.ts";
import { type Layout, layoutOf, NARROW_WIDTH, NODE, shapeOf } from "./layout.ts";
import { Viewport } from "./viewport.ts";

const QUIET_LISTED_MAX = 30;

export interface GraphEvents {
  onSelect(node: NodeView): void;
  onSelectEdge(edge: EdgeView): void;
}

export class GraphDrawing {
  readonly element: HTMLElement;
  readonly #viewport = new Viewport(
    "Graph of services. Arrows move between them. The table beside it has the same edges.",
  );
  readonly #quiet = h("div", { class: "quiet" });
  readonly #events: GraphEvents;
  #shape = "";
  #graph: GraphView | undefined;
  #nodes = new Map<string, DrawnNode>();
  #edges = new Map<string, DrawnEdge>();
  #selected: string | undefined;
  #search = "";
  #layout: Layout | undefined;
  #groups: ReadonlyMap<string, readonly NodeView[]> = new Map();
  /** The one card that Tab reaches. */
  #tabStop = "";

  constructor(events: GraphEvents) {
    this.#events = events;
    this.element = h(
      "div",
      { class: "drawing" },
      this.#viewport.root,
      this.#viewport.controls,
      this.#quiet,
    );
    this.#viewport.root.addEventListener("keydown", (event) => this.#key(event));
    // Rotating a phone switches the layout.
    const again = () => this.#graph && this.show(this.#graph, this.#groups, false);
    new ResizeObserver(again).observe(this.element);
  }

  /**
   * `groups` holds the members of group nodes. `isNewScope` fits the drawing to the viewport, even
   * if the user has moved it.
   */
  show(
    graph: GraphView,
    groups: ReadonlyMap<string, readonly NodeView[]>,
    isNewScope: boolean,
  ): void {
    this.#graph = graph;
    this.#groups = groups;
    const shape = `${this.#viewport.size.width < NARROW_WIDTH} ${shapeOf(graph)}`;
    if (shape !== this.#shape) {
      this.#shape = shape;
      const hadFocus = this.#viewport.root.contains(document.activeElement);
      this.#draw(graph);
      if (isNewScope) this.#viewport.fit();
      if (hadFocus) this.focus();
    }
    const busy = graph.edges.filter(hasTraffic);
    const callers = new Set(busy.map(({ source }) => source));
    for (const node of graph.nodes)
      this.#nodes.get(node.id)?.update(node, callers.has(node.id), groups.get(node.id));
    for (const edge of graph.edges) this.#edges.get(edge.id)?.update(edge);
    this.#emphasize();
  }

  focus(): void {
    this.#nodes.get(this.#tabStop)?.element.focus({ preventScroll: true });
  }

  #key(event: KeyboardEvent): void {
    const layout = this.#layout;
    if (event.ctrlKey || event.metaKey || event.altKey || layout === undefined) return;
    if (event.shiftKey || !event.key.startsWith("Arrow")) {
      this.#viewport.key(event);
      return;
    }
    event.preventDefault();
    this.#setTabStop(cardTowards(event.key, this.#tabStop, layout) ?? this.#tabStop);
    this.focus();
  }

  #setTabStop(id: string): void {
    this.#nodes.get(this.#tabStop)?.element.setAttribute("tabindex", "-1");
    this.#tabStop = id;
    this.#nodes.get(id)?.element.setAttribute("tabindex", "0");
  }

  /** Selects a node or an edge by id. Undefined clears the selection. */
  select(id: string | undefined): void {
    this.#selected = id;
    this.#emphasize();
    if (this.#layout?.isCompact) this.#frame(id);
  }

  /** Dims everything that does not match. */
  search(text: string): void {
    this.#search = text.trim().toLowerCase();
    this.#emphasize();
  }

  /** In a large graph, zooms to the selected node and its neighbours so that they are readable. */
  #frame(id: string | undefined): void {
    if (id === undefined || this.#layout?.nodes.has(id) !== true) {
      this.#viewport.fit();
      return;
    }
    const near = (this.#graph?.edges ?? []).filter((e) => e.source === id || e.destination === id);
    const ids = new Set([id, ...near.flatMap((e) => [e.source, e.destination])]);
    const at = [...ids].flatMap((one) => this.#layout?.nodes.get(one) ?? []);
    const [xs, ys] = [at.map(({ x }) => x), at.map(({ y }) => y)];
    const [left, top] = [Math.min(...xs) - NODE.width, Math.min(...ys) - NODE.height];
    const [right, bottom] = [Math.max(...xs) + NODE.width, Math.max(...ys) + NODE.height];
    this.#viewport.frame(left, top, right - left, bottom - top);
  }

  #draw(graph: GraphView): void {
    const layout = layoutOf(graph, this.#viewport.size);
    this.#layout = layout;
    this.#nodes = new Map();
    this.#edges = new Map();
    const lines: SVGGElement[] = [];
    const labels: SVGGElement[] = [];
    for (const edge of graph.edges) {
      const drawn = drawEdge(edge, layout);
      if (drawn === undefined) continue;
      this.#edges.set(edge.id, drawn);
      for (const part of [drawn.line, drawn.element])
        part.addEventListener("click", () => this.#events.onSelectEdge(edge));
      lines.push(drawn.line);
      labels.push(drawn.element);
    }
    for (const node of graph.nodes) {
      const at = layout.nodes.get(node.id);
      if (at === undefined) continue;
      const drawn = drawNode(node, at, layout);
      this.#nodes.set(node.id, drawn);
      this.#listen(node, drawn);
    }
    const cards = [...this.#nodes.values()].flatMap(({ element, sub }) => [element, sub]);
    this.#setTabStop(
      this.#nodes.has(this.#tabStop) ? this.#tabStop : ([...this.#nodes.keys()][0] ?? ""),
    );
    const { content, root } = this.#viewport;
    content.replaceChildren(
      svg("g", { class: "lines" }, ...lines),
      svg("g", { class: "cards" }, ...cards),
      svg("g", { class: "labels" }, ...labels),
    );
    root.classList.toggle("crowded", layout.isCompact);
    this.#showQuiet(layout.quiet);
    this.#viewport.show(layout.width, layout.height);
  }

  #showQuiet(quiet: readonly NodeView[]): void {
    this.#quiet.hidden = quiet.length === 0;
    if (quiet.length === 0) return;
    this.#quiet.replaceChildren(
      h("span", {}, "Without traffic:"),
      ...quiet
        .slice(0, QUIET_LISTED_MAX)
        .map((node) =>
          actionButton({ class: "chip" }, () => this.#events.onSelect(node), node.name),
        ),
      quiet.length > QUIET_LISTED_MAX ? `and ${quiet.length - QUIET_LISTED_MAX} more` : "",
    );
  }

  #listen(node: NodeView, { element }: DrawnNode): void {
    const choose = (): void => this.#events.onSelect(node);
    element.addEventListener("click", choose);
    element.addEventListener("focus", () => {
      this.#setTabStop(node.id);
      if (element.matches(":focus-visible")) this.#viewport.reveal(element);
    });
    element.addEventListener("keydown", (event) => {
      if (event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      choose();
    });
  }

  /** Highlights the selected node and its neighbours, or the search matches. */
  #emphasize(): void {
    const { nodes = [], edges = [] } = this.#graph ?? {};
    const found = nodes.filter((node) =>
      (this.#groups.get(node.id) ?? [node]).some(({ name, namespace }) =>
        `${name}.${namespace}`.toLowerCase().includes(this.#search),
      ),
    );
    const ids = new Set(found.map(({ id }) => id));
    const matches = (id: string): boolean => ids.has(id);
    const isNear = ({ id, source, destination }: EdgeView): boolean =>
      this.#selected === undefined || [id, source, destination].includes(this.#selected);
    const bright = new Set<string>();
    if (this.#selected !== undefined) bright.add(this.#selected);
    for (const edge of edges) {
      const isBright = isNear(edge) && (matches(edge.source) || matches(edge.destination));
      if (isBright) for (const id of [edge.source, edge.destination]) bright.add(id);
      const drawn = this.#edges.get(edge.id);
      drawn?.element.classList.toggle("dim", !isBright);
      drawn?.element.classList.toggle("near", isBright && this.#selected !== undefined);
      drawn?.line.classList.toggle("dim", !isBright);
    }
    for (const [id, { element }] of this.#nodes) {
      const isBright =
        this.#selected === undefined ? matches(id) || bright.has(id) : bright.has(id);
      element.classList.toggle("dim", !isBright);
      element.classList.toggle("selected", id === this.#selected);
      setAttribute(element, "aria-pressed", String(id === this.#selected));
    }
  }
}
