// The banner above every view, with the first problems that `meshctl status` lists.
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import { h, KeyedChildren, setAttribute, setText } from "./ui/dom.ts";

const SHOWN_MAX = 3;

export class ProblemBanner {
  readonly #list = h("ul");
  readonly #more = h("p");
  readonly #items = new KeyedChildren(this.#list, problemItem);
  readonly element = h(
    "section",
    { class: "problem-banner", "aria-label": "Problems of the mesh", hidden: true },
    this.#list,
    this.#more,
  );

  show(problems: readonly MeshProblem[]): void {
    this.element.hidden = problems.length === 0;
    this.#items.show(problems.slice(0, SHOWN_MAX), ({ place, message }) => `${place} ${message}`);
    const more = problems.length - SHOWN_MAX;
    setText(this.#more, more > 0 ? `meshctl status lists ${more} more.` : "");
  }
}

function problemItem({ place, message, hint }: MeshProblem) {
  const title = h("strong");
  const element = h("li", {}, title, ` ${message}. Next: ${hint}`);
  const update = ({ severity }: MeshProblem): void => {
    setAttribute(element, "data-severity", severity);
    setText(title, `${severity === "error" ? "✕" : "!"} ${place}:`);
  };
  return { element, update };
}
