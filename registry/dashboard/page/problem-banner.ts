// The banner above every view, with the first problems that `meshctl status` lists.
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import { affectedLines, problemText } from "#agent/api/operator/problem-text.ts";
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

  show(all: readonly MeshProblem[]): void {
    const problems = all.filter(({ silence }) => silence === undefined);
    this.element.hidden = problems.length === 0;
    // An entry keeps its element while its figures change, so that its details stay open.
    this.#items.show(
      problems.slice(0, SHOWN_MAX),
      ({ place, edge, message }) => `${place} ${edge ? "" : message}`,
    );
    const more = problems.length - SHOWN_MAX;
    setText(this.#more, more > 0 ? `\`meshctl status\` lists ${more} more.` : "");
  }
}

const timeText = (atMs: number): string =>
  new Date(atMs).toLocaleString([], { dateStyle: "short", timeStyle: "medium" });

/** An entry with its affected callers beneath. */
function problemItem() {
  const [title, text, summary, lines] = [h("strong"), h("span"), h("summary"), h("ul")];
  const details = h("details", {}, summary, lines);
  const element = h("li", {}, title, text, details);
  const update = (problem: MeshProblem): void => {
    const { severity, place, hint, affected = [], affectedOmitted = 0 } = problem;
    setAttribute(element, "data-severity", severity);
    setText(title, `${severity === "error" ? "✕" : "!"} ${place}:`);
    setText(text, ` ${problemText(problem, timeText)}. Next: ${hint}`);
    details.hidden = affected.length === 0;
    const more = affected.length + affectedOmitted - SHOWN_MAX;
    const places = affected.slice(0, SHOWN_MAX).map((one) => one.place);
    setText(summary, `Affects ${places.join(", ")}${more > 0 ? ` and ${more} more` : ""}`);
    lines.replaceChildren(...affectedLines(problem).map((line) => h("li", {}, line)));
  };
  return { element, update };
}
