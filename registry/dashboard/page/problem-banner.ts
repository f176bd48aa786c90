// The banner above every view, with the first problems that `meshctl status` lists.
import { affectedLines, problemText } from "#agent/api/operator/problem-text.ts";
import type { GraphView, LiveProblem } from "#agent/api/session/edges.ts";
import { andMore } from "#agent/base/format/list-format.ts";
import { linkNames } from "./problem-links.ts";
import { h, KeyedChildren, setAttribute, setContent, setText } from "./ui/dom.ts";
import { timeText } from "./ui/format.ts";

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

  show(all: readonly LiveProblem[], graph: GraphView): void {
    const problems = all.filter(({ silence }) => silence === undefined);
    this.element.hidden = problems.length === 0;
    // An entry keeps its element while its figures change, so that its details stay open.
    this.#items.show(
      problems.slice(0, SHOWN_MAX).map((problem) => ({ problem, graph })),
      ({ problem: { place, edge, message } }) => `${place} ${edge ? "" : message}`,
    );
    const more = problems.length - SHOWN_MAX;
    setText(this.#more, more > 0 ? `\`meshctl status\` lists ${more} more.` : "");
  }
}

/** An entry with its affected callers beneath. */
function problemItem() {
  const [title, text, callers, lines] = [h("strong"), h("span"), h("span"), h("ul")];
  const details = h("div", {}, callers, h("details", {}, h("summary", {}, "Details"), lines));
  const element = h("li", {}, title, text, details);
  const update = ({ problem, graph }: { problem: LiveProblem; graph: GraphView }): void => {
    const linked = (text: string): Node[] =>
      text
        .split("`")
        .flatMap((part, i) =>
          i % 2 === 0 ? linkNames(part, problem, graph) : h("code", {}, part),
        );
    const { severity, place, hint, affected = [], affectedOmitted = 0 } = problem;
    setAttribute(element, "data-severity", severity);
    setContent(title, linked(`${severity === "error" ? "✕" : "!"} ${place}:`));
    setContent(text, linked(` ${problemText(problem, timeText)}. Next: ${hint}`));
    details.hidden = affected.length === 0;
    const more = affected.length + affectedOmitted - SHOWN_MAX;
    const places = affected.slice(0, SHOWN_MAX).map((one) => one.place);
    setContent(callers, linked(`Affects ${places.join(", ")}${andMore(more)} `));
    setContent(
      lines,
      affectedLines(problem).map((line) => h("li", {}, ...linked(line))),
    );
  };
  return { element, update };
}
