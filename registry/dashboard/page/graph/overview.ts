// The side panel when nothing is selected: a list of problems, and a table of edges with the same
// information as the drawing.

import type { EdgeView, GraphView, LiveView, NodeView } from "#agent/api/session/edges.ts";
import { addressWith } from "#registry/dashboard/page/ui/address.ts";
import {
  actionButton,
  h,
  KeyedChildren,
  setAttribute,
  setText,
} from "#registry/dashboard/page/ui/dom.ts";
import {
  edgeLabel,
  HEALTH_ORDER,
  hasTraffic,
  msText,
  nameOf,
  rateText,
  refusedText,
  successText,
} from "#registry/dashboard/page/ui/format.ts";
import { lockIcon } from "#registry/dashboard/page/ui/lock.ts";
import { Rollouts } from "./rollouts.ts";

const PROBLEMS_MAX = 10;
const ROWS_MAX = 100;

export interface OverviewEvents {
  onSelect(node: NodeView): void;
}

export class Overview {
  readonly element: HTMLElement;
  readonly #problems: KeyedChildren<EdgeView, HTMLElement>;
  readonly #rows: KeyedChildren<EdgeView, HTMLElement>;
  readonly #calm = h("p", { class: "calm" });
  readonly #notes = h("p", { class: "notes" });
  readonly #more = h("a", { class: "more" });
  readonly #table: HTMLElement;
  readonly #rollouts = new Rollouts();
  #nodes = new Map<string, NodeView>();

  constructor(events: OverviewEvents) {
    const list = h("ul", { class: "problems" });
    const body = h("tbody");
    const choose = (id: string): void => {
      const node = this.#nodes.get(id);
      if (node !== undefined) events.onSelect(node);
    };
    const name = (id: string): string => {
      const node = this.#nodes.get(id);
      return node === undefined ? id : nameOf(node);
    };
    this.#problems = new KeyedChildren(list, (edge) => problemItem(edge, name, choose));
    this.#rows = new KeyedChildren(body, (edge) => edgeRow(edge, name, choose));
    this.#table = h(
      "table",
      { class: "edges" },
      h("caption", {}, "Who calls whom"),
      h("thead", {}, h("tr", {}, ...COLUMNS.map((text) => h("th", { scope: "col" }, text)))),
      body,
    );
    this.element = h(
      "div",
      { class: "overview" },
      h("h2", {}, "What is wrong"),
      this.#calm,
      list,
      this.#more,
      this.#rollouts.element,
      h("h2", {}, "Traffic"),
      this.#table,
      this.#notes,
    );
  }

  /**
   * `edges` are those in the drawing's scope, worst and busiest first. The problem list covers the
   * whole mesh.
   */
  show({ graph, rollouts, problems }: LiveView, edges: readonly EdgeView[]): void {
    this.#rollouts.show(rollouts);
    this.#nodes = new Map(graph.nodes.map((node) => [node.id, node]));
    const withProblems = graph.edges.filter(({ problem }) => problem !== undefined);
    this.#problems.show(inStableOrder(withProblems, PROBLEMS_MAX), ({ id }) => id);
    this.#more.hidden = withProblems.length <= PROBLEMS_MAX;
    setText(this.#more, `Show all ${withProblems.length} problems`);
    setAttribute(this.#more, "href", addressWith({ show: "problems" }));
    this.#calm.hidden = withProblems.length + problems.length > 0;
    setText(
      this.#calm,
      graph.edges.length === 0
        ? "No traffic was reported yet. Agents report their traffic every five seconds."
        : "Nothing. No edge is failing or degraded.",
    );
    this.#table.hidden = edges.length === 0;
    this.#rows.show(inStableOrder(edges, ROWS_MAX), ({ id }) => id);
    const cut = `The table has the ${ROWS_MAX} worst and busiest of ${edges.length} edges. Filter to see others. `;
    setText(this.#notes, `${edges.length > ROWS_MAX ? cut : ""}${notesOf(graph)}`);
  }
}

/** The first edges, ordered by health and name, so that rows do not swap with every change of a rate. */
const inStableOrder = (edges: readonly EdgeView[], countMax: number): EdgeView[] =>
  edges
    .slice(0, countMax)
    .sort(
      (a, b) =>
        HEALTH_ORDER[a.health] - HEALTH_ORDER[b.health] ||
        Number(b.slow?.deepest === b.id) - Number(a.slow?.deepest === a.id) ||
        (a.id < b.id ? -1 : 1),
    );

const COLUMNS = ["From", "To", "Rate", "Success", "Refused", "p95", "mTLS"];

type NameOf = (id: string) => string;
type Choose = (id: string) => void;

function problemItem(edge: EdgeView, name: NameOf, choose: Choose) {
  const names = h("strong");
  const problem = h("span", { class: "problem" });
  const state = h("span", { class: "state" });
  const head = h("span", { class: "row" }, names, state);
  const button = actionButton({}, () => choose(edge.destination), head, problem);
  const element = h("li", {}, button);
  const update = (now: EdgeView): void => {
    setAttribute(element, "data-health", now.health);
    setText(names, `${name(now.source)} → ${name(now.destination)}`);
    setText(state, edgeLabel(now));
    setText(problem, now.problem ?? "");
  };
  return { element, update };
}

function edgeRow(edge: EdgeView, name: NameOf, choose: Choose) {
  const [from, to] = [edge.source, edge.destination].map((id) =>
    actionButton({ class: "link" }, () => choose(id)),
  );
  const [rate, success, refused, p95] = [h("a", { class: "link" }), h("td"), h("td"), h("td")];
  const icon = lockIcon();
  const cells = [
    h("td", {}, from),
    h("td", {}, to),
    h("td", {}, rate),
    success,
    refused,
    p95,
    h("td", {}, icon.element),
  ];
  const element = h("tr", {}, ...cells);
  const update = (now: EdgeView): void => {
    setAttribute(element, "data-health", now.health);
    if (from !== undefined) setText(from, name(now.source));
    if (to !== undefined) setText(to, name(now.destination));
    const isIdle = !hasTraffic(now);
    setText(rate, isIdle ? "–" : rateText(now.figures));
    setAttribute(rate, "href", addressWith({ edge: now.id }));
    setAttribute(rate, "title", `Open the edge ${name(now.source)} → ${name(now.destination)}`);
    setText(success, successText(now.figures));
    setText(refused, refusedText(now.figures));
    setText(p95, msText(now.figures.p95Ms));
    const isDegraded = now.health === "degraded";
    success.classList.toggle("cause", isDegraded && (now.figures.successRatio ?? 1) < 1);
    refused.classList.toggle("cause", isDegraded && Boolean(now.figures.refusedRatio));
    p95.classList.toggle("cause", now.slow !== undefined);
    icon.show(now.mtls);
  };
  return { element, update };
}

function notesOf({ notes }: GraphView): string {
  const { omitted, evicted, refused } = notes;
  const parts: string[] = [];
  if (omitted > 0)
    parts.push(
      `${omitted} requests and connections belong to edges that agents could not itemise.`,
    );
  if (evicted > 0) parts.push(`${evicted} edges were dropped: the history was full.`);
  for (const [reason, count] of Object.entries(refused))
    parts.push(
      `${count} samples were refused (${reason.replaceAll("_", " ")}): the server's log names the host.`,
    );
  return parts.join(" ");
}
