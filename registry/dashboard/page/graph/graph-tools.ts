// The filter and grouping controls above the graph, and the line that reports what they hide.
import type { GraphView } from "#agent/api/session/edges.ts";
import { addressOf, addressWith, go } from "#registry/dashboard/page/ui/address.ts";
import { choice } from "#registry/dashboard/page/ui/choice.ts";
import { h, setAttribute, setText } from "#registry/dashboard/page/ui/dom.ts";
import { counted, nameOf } from "#registry/dashboard/page/ui/format.ts";
import type { Scope, Scoped } from "./graph-scope.ts";

const WINDOWS = {
  60: "Last minute",
  300: "Last 5 minutes",
  900: "Last 15 minutes",
  3600: "Last hour",
};
const HOPS = { 1: "Direct calls", 2: "2 calls away", 3: "3 calls away" };
const SHOWS = { all: "All edges", problems: "Only problems", plaintext: "Only plaintext" };
const GROUPS = {
  auto: "Group if crowded",
  namespace: "Group by namespace",
  prefix: "Group by name prefix",
  none: "Do not group",
};

const numberIn = (options: object, text: string | null): number =>
  Number(Object.keys(options).find((value) => value === text) ?? Object.keys(options)[0]);

/** The window of the live figures, in seconds. */
export const windowOf = (params: URLSearchParams): number =>
  numberIn(WINDOWS, params.get("window"));

export function scopeOf(params: URLSearchParams): Scope {
  const [focus, filter, show, group, open] = ["focus", "filter", "show", "group", "open"].map(
    (name) => params.get(name) || undefined,
  );
  return { focus, filter, show, group, open, hops: numberIn(HOPS, params.get("hops")) };
}

export class GraphTools {
  readonly element: HTMLElement;
  readonly #filter = h("input", {
    "aria-label": "Filter the graph",
    placeholder: "Filter by name",
  });
  readonly #hops = choice("hops", "Distance from the focus", HOPS);
  readonly #choices = [
    choice("show", "Edges", SHOWS),
    choice("group", "Grouping", GROUPS, { open: undefined }),
    choice("window", "Time window", WINDOWS),
    this.#hops,
  ];
  readonly #summary = h("span");
  readonly #hidden = h("strong", { class: "state", "data-health": "failing" });
  readonly #all = h("a", {}, "Show the whole mesh");
  readonly #line = h("p", { class: "scope", hidden: true }, this.#summary, this.#hidden, this.#all);
  readonly #missing = h("p", { class: "caution" });

  constructor() {
    const controls = [this.#filter, ...this.#choices.map(({ element }) => element)];
    const tools = h("div", { class: "tools" }, ...controls);
    this.element = h("div", { class: "graph-tools" }, tools, this.#line, this.#missing);
    this.#filter.addEventListener("input", () =>
      go(addressWith({ filter: this.#filter.value }), "replace"),
    );
  }

  showParams(params: URLSearchParams): void {
    for (const one of this.#choices) one.show(params);
    const filter = params.get("filter") ?? "";
    if (this.#filter.value !== filter) this.#filter.value = filter;
    this.#hops.element.hidden = !params.has("focus");
    setAttribute(this.#all, "href", addressOf("", { window: params.get("window") ?? undefined }));
  }

  show(graph: GraphView, scope: Scope, { nodes, edges, groups, cut }: Scoped): void {
    const failing = (all: GraphView["edges"]): number =>
      all.filter(({ health }) => health === "failing").length;
    const services = (all: GraphView["nodes"]): number =>
      all.filter(({ id }) => id.startsWith("service/")).length;
    const hidden = failing(graph.edges) - failing(edges);
    const isPart = edges.length < graph.edges.length || nodes.length < graph.nodes.length;
    const focus = graph.nodes.find(({ id }) => id === scope.focus);
    const parts = [
      focus && `Focus on ${nameOf(focus)}.`,
      scope.open && `Group ${scope.open}.`,
      `${isPart ? `${services(nodes)} of ` : ""}${counted(services(graph.nodes), "service")}.`,
      groups.size > 0 && `Select a group to open it.`,
      cut > 0 && `${counted(cut, "more edge")} not drawn: filter, group or focus.`,
    ];
    setText(this.#summary, parts.filter(Boolean).join(" "));
    setText(this.#hidden, hidden > 0 ? `${counted(hidden, "failing edge")} hidden.` : "");
    setText(this.#missing, graph.notes.missing?.join(" ") ?? "");
    this.#all.hidden = !isPart && focus === undefined && scope.open === undefined;
    this.#line.hidden = this.#all.hidden && groups.size + cut === 0;
  }
}
