// Explains why an edge's requests are denied. The explanation is fetched on demand and cached while
// the view is open.

import type { ExplainResponse } from "#agent/api/messages/decision.ts";
import type { EdgeView } from "#agent/api/session/edges.ts";
import { h } from "#registry/dashboard/page/ui/dom.ts";
import { explain } from "#registry/dashboard/page/ui/server.ts";

/** Cache of explanations by edge id. */
export class DenialExplanations {
  readonly #cache = new Map<string, readonly string[]>();

  /**
   * Returns a button that fetches the explanation, or the cached explanation. Undefined: the edge
   * has no denials.
   */
  show({ id, explain: query }: EdgeView): HTMLElement | undefined {
    if (query === undefined) return undefined;
    const cached = this.#cache.get(id);
    if (cached !== undefined) return linesOf(cached);
    const button = h("button", { type: "button", class: "link" }, "Why refused?");
    button.addEventListener("click", async () => {
      const command = `meshctl explain --from ${query.from} --to ${query.to}`;
      const response = await explain(query);
      const lines = [...(typeof response === "string" ? [response] : reasonsIn(response)), command];
      this.#cache.set(id, lines);
      button.replaceWith(linesOf(lines));
    });
    return button;
  }
}

const linesOf = (lines: readonly string[]): HTMLElement =>
  h("span", { class: "notes" }, ...lines.map((line) => h("span", { class: "row" }, line)));

function reasonsIn({ results }: ExplainResponse): string[] {
  // The verdict for a pod is unknown, because its cluster's policies decide.
  for (const verdict of ["denied", "unknown"]) {
    const found = results.filter(({ explanation }) => explanation.verdict === verdict);
    if (found.length > 0) return [...new Set(found.map(({ explanation }) => explanation.reason))];
  }
  return [
    "Policies allow GET /. The refused requests use another method or path, exceed a rate limit, or are refused by the app itself.",
  ];
}
