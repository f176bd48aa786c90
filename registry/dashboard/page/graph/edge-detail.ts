// The side panel of one edge: its two ends, its figures and its problem.
import type { EdgeView, GraphView } from "#agent/api/session/edges.ts";
import { link } from "#registry/dashboard/page/ui/address.ts";
import { actionButton, h, setAttribute, setText } from "#registry/dashboard/page/ui/dom.ts";
import { figureItems } from "#registry/dashboard/page/ui/figures.ts";
import { edgeLabel, MTLS_LABELS, nameOf } from "#registry/dashboard/page/ui/format.ts";
import { nodeAddress } from "#registry/dashboard/page/ui/parts.ts";
import { DenialExplanations } from "#registry/dashboard/page/views/denial-explanations.ts";
import { recordingLink } from "#registry/dashboard/page/views/recordings.ts";

export class EdgeDetail {
  readonly element: HTMLElement;
  readonly #state = h("span", { class: "state" });
  readonly #where = h("p", { class: "where" });
  readonly #figures = h("dl", { class: "figures" });
  readonly #problem = h("p", { class: "problem" });
  readonly #denials = new DenialExplanations();
  readonly #why = h("p");
  readonly #close: HTMLElement;

  constructor(edge: EdgeView, graph: GraphView, onClose: () => void) {
    this.#close = actionButton({ class: "close", "aria-label": "Close the panel" }, onClose, "✕");
    const end = (id: string): HTMLElement => {
      const node = graph.nodes.find((one) => one.id === id);
      return link(nodeAddress(id), node ? nameOf(node) : id);
    };
    const heading = h("h2", {}, end(edge.source), " → ", end(edge.destination));
    this.element = h(
      "div",
      { class: "detail" },
      h("header", {}, h("div", {}, heading, this.#where), this.#state, this.#close),
      this.#figures,
      this.#problem,
      recordingLink(edge),
      this.#why,
    );
  }

  focus(): void {
    this.#close.focus();
  }

  /** Called every two seconds. */
  show(edge: EdgeView): void {
    setText(this.#state, edgeLabel(edge));
    setAttribute(this.#state, "data-health", edge.health);
    setText(this.#where, `${edge.protocol.toUpperCase()}, ${MTLS_LABELS[edge.mtls]}`);
    this.#figures.replaceChildren(...figureItems(edge.figures));
    setText(this.#problem, edge.problem ?? "");
    if (!this.#why.hasChildNodes())
      this.#why.append(this.#denials.show(edge) ?? new DocumentFragment());
  }
}
