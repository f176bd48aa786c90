// The side panel of one edge: its two ends, its figures and its problem.
import type { EdgeView, GraphView } from "#agent/api/session/edges.ts";
import { addressWith, link } from "#registry/dashboard/page/ui/address.ts";
import { h, setAttribute, setText } from "#registry/dashboard/page/ui/dom.ts";
import { edgeLabel, MTLS_LABELS, nameOf } from "#registry/dashboard/page/ui/format.ts";
import { recordingLink } from "#registry/dashboard/page/views/recordings.ts";
import { closeButton, type DetailEvents, figuresOf } from "./detail.ts";

export class EdgeDetail {
  readonly element: HTMLElement;
  readonly id: string;
  readonly #state = h("span", { class: "state" });
  readonly #where = h("p", { class: "where" });
  readonly #figures = h("dl", { class: "figures" });
  readonly #problem = h("p", { class: "problem" });
  readonly #close: HTMLElement;

  constructor(edge: EdgeView, graph: GraphView, events: DetailEvents) {
    this.id = edge.id;
    this.#close = closeButton(events);
    const end = (id: string): HTMLElement => {
      const node = graph.nodes.find((one) => one.id === id);
      return link(addressWith({ node: id, edge: undefined }), node ? nameOf(node) : id);
    };
    const heading = h("h2", {}, end(edge.source), " → ", end(edge.destination));
    this.element = h(
      "div",
      { class: "detail" },
      h("header", {}, h("div", {}, heading, this.#where), this.#state, this.#close),
      this.#figures,
      this.#problem,
      recordingLink(edge),
    );
  }

  focus(): void {
    this.#close.focus();
  }

  /** Called every two seconds. */
  show(graph: GraphView): void {
    const edge = graph.edges.find(({ id }) => id === this.id);
    if (edge === undefined) return;
    setText(this.#state, edgeLabel(edge));
    setAttribute(this.#state, "data-health", edge.health);
    setText(this.#where, `${edge.protocol.toUpperCase()}, ${MTLS_LABELS[edge.mtls]}`);
    this.#figures.replaceChildren(...figuresOf(edge));
    setText(this.#problem, edge.problem ?? "");
  }
}
