// The filter and grouping controls above the graph, and the line that reports what they hide.
import type { GraphView } from "#agent/api/session/edges.ts";
import { addressOf, addressWith, go } from "#registry/dashboard/page/ui/address.ts";
import { choice, numberIn } from "#registry/dashboard/page/ui/choice.ts";
import { h, setAttribute, setText } from "#registry/dashboard/page/ui/dom.ts";
import { counted, nameOf } from "#registry/dashboard/page/ui/format.ts";
import { windowChoice } from "#registry/dashboard/page/ui/time-window.ts";
import type { Scope, Scoped } from "./graph-scope.ts";

const FORMS = { drawing: "As a graph", table: "As a table" };
const HOPS = { 1: "Direct calls", 2: "2 calls away", 3: "3 calls away" };
const SHOWS = { all: "All edges", problems: "Only problems", plaintext: "Only plaintext" };
const GROUPS = {
  auto: "Group if crowded",
  namespace: "Group by namespace",
  prefix: "Group by name prefix",
  none: "Do not group",
};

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
    this.#hops,
    choice("as", "Form", FORMS),
    windowChoice(),
  ];
  readonly #summary = h("span");
  readonly #hidden = h("strong", { class: "state", "data-health": "failing" });
  readonly #all = h("a", {}, "Show the whole mesh");
  readonly #line = h("p", { class: "scope", hidden: true }, this.#summary, this.#hidden, this.#all);
  readonly #losses = h("p", { class: "notes" });
  readonly #missing = h("p", { class: "caution" });

  constructor() {
    const controls = [this.#filter, ...this.#choices.map(({ element }) => element)];
    const tools = h("div", { class: "tools" }, ...controls, this.#line);
    this.element = h("div", { class: "graph-tools" }, tools, this.#missing, this.#losses);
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

  show(graph: GraphView, scope: Scope, { drawn, nodes, edges, groups, cut }: Scoped): void {
    const failing = (all: GraphView["edges"]): number =>
      all.filter(({ health }) => health === "failing").length;
    const services = (all: GraphView["nodes"]): number =>
      all.filter(({ id }) => id.startsWith("service/")).length;
    const hidden = failing(graph.edges) - failing(edges);
    const isPart = edges.length < graph.edges.length || nodes.length < graph.nodes.length;
    const shown = [...drawn.nodes, ...[...groups.values()].flat()];
    const focus = graph.nodes.find(({ id }) => id === scope.focus);
    const parts = [
      focus && `Focus on ${nameOf(focus)}.`,
      scope.open && `Group ${scope.open}.`,
      `${isPart || cut > 0 ? `${services(shown)} of ` : ""}${counted(services(graph.nodes), "service")}.`,
      groups.size > 0 && `Select a group to open it.`,
      cut > 0 && `${counted(cut, "more edge")} in the table.`,
    ];
    setText(this.#summary, parts.filter(Boolean).join(" "));
    setText(this.#hidden, hidden > 0 ? `${counted(hidden, "failing edge")} hidden.` : "");
    setText(this.#missing, graph.notes.missing?.join(" ") ?? "");
    setText(this.#losses, lossesOf(graph).join(" "));
    this.#all.hidden = !isPart && focus === undefined && scope.open === undefined;
    this.#line.hidden = this.#all.hidden && groups.size + cut === 0;
  }
}

/** The traffic that the figures lack. */
function lossesOf({ notes }: GraphView): string[] {
  const { omitted, evicted, refused, historySeconds } = notes;
  return [
    ...(historySeconds === undefined
      ? []
      : [`The figures cover only the ${historySeconds} s since the server started.`]),
    ...(omitted > 0
      ? [`${omitted} requests and connections belong to edges that agents could not itemise.`]
      : []),
    ...(evicted > 0 ? [`${evicted} edges were dropped: the history was full.`] : []),
    ...Object.entries(refused).map(
      ([reason, count]) =>
        `${count} samples were refused (${reason.replaceAll("_", " ")}): the server's log names the host.`,
    ),
  ];
}
