// Draws the graph as SVG: services as cards, and traffic as labelled lines. It is redrawn only when
// nodes or edges change; figures update in place. Health is shown by colour, symbol and text, never
// by colour alone.

import type { EdgeView, GraphView, NodeView } from "#agent/api/session/edges.ts";
import { addressOf, link } from "#registry/dashboard/page/ui/address.ts";
import { actionButton, h, setAttribute, svg } from "#registry/dashboard/page/ui/dom.ts";
import { hasTraffic } from "#registry/dashboard/page/ui/format.ts";
import { cardTowards } from "./card-keys.ts";
import type { Box, Size } from "./edge-route.ts";
import { type DrawnNode, drawNode } from "./graph-card.ts";
import { type DrawnEdge, drawEdge } from "./graph-edge.ts";
import { isLarge, type Layout, layoutOf, quietNodes, shapeOf } from "./layout.ts";
import { Viewport } from "./viewport.ts";

const QUIET_LISTED_MAX = 8;
/** The layout follows the stage's size in steps of this many pixels. */
const STAGE_STEP = 16;

export interface GraphEvents {
  onSelect(node: NodeView): void;
  onSelectEdge(edge: EdgeView): void;
}

export class GraphDrawing {
  readonly element: HTMLElement;
  readonly #viewport = new Viewport(
    'Graph of services. Arrows move between them. The form "As a table" has the same edges.',
  );
  readonly #quiet = h("div", { class: "quiet" });
  readonly #events: GraphEvents;
  #quietIds = "";
  #shape = "";
  #graph: GraphView | undefined;
  #nodes = new Map<string, DrawnNode>();
  #edges = new Map<string, DrawnEdge>();
  #selected: string | undefined;
  /** The card under the pointer, or with the keyboard's focus. */
  #pointed: string | undefined;
  #labels = new Map<string, Box>();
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
    const again = () => this.#graph && this.show(this.#graph, this.#groups, false);
    new ResizeObserver(again).observe(this.#viewport.root);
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
    if (!this.element.checkVisibility()) return;
    // The list of quiet nodes takes its space from the stage.
    this.#showQuiet(quietNodes(graph));
    const stage = this.#stage(graph);
    const shape = `${stage.width} ${stage.height} ${shapeOf(graph)}`;
    if (shape !== this.#shape) {
      this.#shape = shape;
      const hadFocus = this.#viewport.root.contains(document.activeElement);
      this.#draw(graph, stage);
      if (isNewScope) this.#viewport.reset();
      if (hadFocus) this.focus();
    }
    const busy = graph.edges.filter(hasTraffic);
    const callers = new Set(busy.map(({ source }) => source));
    for (const node of graph.nodes)
      this.#nodes.get(node.id)?.update(node, callers.has(node.id), groups.get(node.id));
    this.#labels = new Map();
    for (const edge of graph.edges) {
      const label = this.#edges.get(edge.id)?.update(edge);
      if (label !== undefined) this.#labels.set(edge.id, label);
    }
    this.#emphasize();
  }

  /** A large graph's layout is slow and exceeds any stage, so it does not follow the stage's size. */
  #stage(graph: GraphView): Size {
    if (isLarge(graph)) return { width: 1_920, height: 1 };
    const { width, height } = this.#viewport.size;
    return { width: width - (width % STAGE_STEP), height: height - (height % STAGE_STEP) };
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

  /** Selects an edge by id. Undefined clears the selection. */
  select(id: string | undefined): void {
    this.#selected = id;
    this.#emphasize();
  }

  /** Dims everything that does not match. */
  search(text: string): void {
    this.#search = text.trim().toLowerCase();
    this.#emphasize();
  }

  #draw(graph: GraphView, stage: Size): void {
    const layout = layoutOf(graph, stage);
    this.#pointed = undefined;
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
      // The worst edges come first, and must be on top.
      svg("g", { class: "lines" }, ...lines.reverse()),
      svg("g", { class: "cards" }, ...cards),
      svg("g", { class: "labels" }, ...labels),
    );
    setAttribute(root, "data-detail", layout.detail);
    root.style.setProperty("--card-width", `${layout.card.width}px`);
    // A failure inside a group has no edge. In a failing chain, the middle shows most of it.
    const failing = graph.nodes
      .flatMap(({ id, health }) => (health === "failing" && layout.nodes.get(id)) || [])
      .sort((a, b) => a.x - b.x || a.y - b.y);
    const centre =
      failing[(failing.length - 1) >> 1] ?? layout.nodes.get(graph.edges[0]?.destination ?? "");
    this.#viewport.show(layout.width, layout.height, centre ?? { x: 0, y: 0 });
  }

  #showQuiet(quiet: readonly NodeView[]): void {
    this.#quiet.hidden = quiet.length === 0;
    const ids = quiet.map(({ id }) => id).join(" ");
    if (ids === this.#quietIds) return;
    this.#quietIds = ids;
    this.#quiet.replaceChildren(
      h("span", {}, "Without traffic:"),
      ...quiet
        .slice(0, QUIET_LISTED_MAX)
        .map((node) =>
          actionButton({ class: "chip" }, () => this.#events.onSelect(node), node.name),
        ),
      quiet.length > QUIET_LISTED_MAX
        ? link(
            addressOf("services", { sort: "-Health" }),
            `and ${quiet.length - QUIET_LISTED_MAX} more`,
          )
        : "",
    );
  }

  #listen(node: NodeView, { element }: DrawnNode): void {
    const choose = (): void => this.#events.onSelect(node);
    element.addEventListener("click", choose);
    const point = (id: string | undefined): void => {
      this.#pointed = id;
      this.#emphasize();
    };
    element.addEventListener("pointerenter", () => point(node.id));
    for (const left of ["pointerleave", "blur"])
      element.addEventListener(left, () => point(undefined));
    element.addEventListener("focus", () => {
      this.#setTabStop(node.id);
      if (!element.matches(":focus-visible")) return;
      this.#viewport.reveal(element);
      point(node.id);
    });
    element.addEventListener("keydown", (event) => {
      if (event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      choose();
    });
  }

  /** Highlights the edges of the pointed card, the selected edge, or the search matches. */
  #emphasize(): void {
    const { nodes = [], edges = [] } = this.#graph ?? {};
    const found = nodes.filter((node) =>
      (this.#groups.get(node.id) ?? [node]).some(({ name, namespace }) =>
        `${name}.${namespace}`.toLowerCase().includes(this.#search),
      ),
    );
    const ids = new Set(found.map(({ id }) => id));
    const matches = (id: string): boolean => ids.has(id);
    const subject = this.#pointed ?? this.#selected;
    const isNear = ({ id, source, destination }: EdgeView): boolean =>
      subject === undefined || [id, source, destination].includes(subject);
    const bright = edges.filter(
      (edge) => isNear(edge) && (matches(edge.source) || matches(edge.destination)),
    );
    const wanted = subject === undefined ? bright.filter(({ problem }) => problem) : bright;
    const labelled = this.#layout?.detail === "labels" ? undefined : this.#fitting(wanted);
    const brightIds = new Set(
      bright.flatMap(({ id, source, destination }) => [id, source, destination]),
    );
    for (const [id, { element, line }] of this.#edges) {
      for (const part of [element, line]) part.classList.toggle("dim", !brightIds.has(id));
      element.classList.toggle("omitted", labelled?.has(id) === false);
    }
    for (const [id, { element }] of this.#nodes) {
      const isBright = brightIds.has(id) || (subject === undefined ? matches(id) : id === subject);
      element.classList.toggle("dim", !isBright);
    }
  }

  /** The ids of the edges whose labels cover no card and no earlier label. */
  #fitting(edges: readonly EdgeView[]): Set<string> {
    const { nodes, card } = this.#layout ?? {};
    const taken = card && nodes ? [...nodes.values()].map((at): Box => ({ ...at, ...card })) : [];
    const ids = new Set<string>();
    for (const { id } of edges) {
      const label = this.#labels.get(id);
      if (label === undefined || taken.some((box) => overlap(box, label))) continue;
      taken.push(label);
      ids.add(id);
    }
    return ids;
  }
}

const overlap = (a: Box, b: Box): boolean =>
  Math.abs(a.x - b.x) < (a.width + b.width) / 2 && Math.abs(a.y - b.y) < (a.height + b.height) / 2;
