// The search box in the bar: a combobox (WAI-ARIA APG) over services, views and the items that
// views provide. `/` focuses it.
import { go } from "./ui/address.ts";
import { h, setText } from "./ui/dom.ts";
import type { Found } from "./ui/view.ts";

const RESULTS_MAX = 8;

export interface SearchDeps {
  /** The items that are already loaded. */
  known(): readonly Found[];
  /** Fetches the remaining items from the server. Called when the field gains focus. */
  load(): Promise<readonly Found[]>;
  onText(text: string): void;
}

/** Exact names first, then exact host names and addresses, then names that begin with the text. Every word must occur; case is ignored. */
function matching(all: readonly Found[], text: string): Found[] {
  const words = text.split(/\s+/);
  const rank = ({ name, also = "" }: Found): number => {
    const lower = name.toLowerCase();
    const isAlias = also.toLowerCase().split(" ").includes(text);
    return [lower === text, isAlias, lower.startsWith(text), lower.includes(text), true].indexOf(
      true,
    );
  };
  return all
    .filter(({ name, kind, also }) => {
      const whole = `${name} ${kind} ${also ?? ""}`.toLowerCase();
      return words.every((word) => whole.includes(word));
    })
    .sort((a, b) => rank(a) - rank(b));
}

export class Search {
  readonly element: HTMLElement;
  readonly #deps: SearchDeps;
  readonly #input = h("input", {
    type: "search",
    role: "combobox",
    placeholder: "Search",
    "aria-keyshortcuts": "/",
    "aria-label": "Search",
    "aria-controls": "results",
    "aria-autocomplete": "list",
    "aria-expanded": "false",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
  });
  readonly #list = h("div", { id: "results", role: "listbox", "aria-label": "Results" });
  readonly #status = h("p", { role: "status" });
  #loaded: readonly Found[] = [];
  #results: readonly Found[] = [];
  #marked = 0;

  constructor(deps: SearchDeps, signal: AbortSignal) {
    this.#deps = deps;
    const popup = h("div", { class: "results" }, this.#list, this.#status);
    this.element = h("div", { class: "search", role: "search" }, this.#input, popup);
    this.#list.hidden = true;
    this.#input.addEventListener("input", () => this.#find());
    this.#input.addEventListener("keydown", (event) => this.#key(event));
    this.#input.addEventListener("blur", () => this.#clear());
    this.#input.addEventListener("focus", async () => {
      this.#loaded = await deps.load();
      this.#find(this.#results[this.#marked]);
    });
    // The field keeps the focus during a click on a result.
    popup.addEventListener("mousedown", (event) => event.preventDefault());
    const shortcut = (event: KeyboardEvent): void => {
      const isTyping = (event.target as Element).matches("input, textarea, select");
      if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      this.#input.focus();
    };
    addEventListener("keydown", shortcut, { signal });
  }

  /** `marked` stays marked if it is still a result. */
  #find(marked?: Found): void {
    const text = this.#input.value.trim().toLowerCase();
    const all = text === "" ? [] : matching([...this.#deps.known(), ...this.#loaded], text);
    this.#results = all.slice(0, RESULTS_MAX);
    const options = this.#results.map((found, i) => {
      const parts = [h("strong", {}, found.name), h("span", { class: "notes" }, found.kind)];
      const option = h("div", { role: "option", id: `result-${i}` }, ...parts);
      option.addEventListener("click", () => this.#open(found));
      return option;
    });
    this.#list.replaceChildren(...options);
    this.#list.hidden = all.length === 0;
    this.#input.ariaExpanded = `${all.length > 0}`;
    const more = all.length > RESULTS_MAX ? `, ${all.length - RESULTS_MAX} more not shown` : "";
    const count = all.length === 0 ? "Nothing found" : `${all.length} found${more}`;
    setText(this.#status, text === "" ? "" : count);
    const at = this.#results.findIndex(({ href }) => href === marked?.href);
    this.#mark(Math.max(0, at));
    this.#deps.onText(text);
  }

  #mark(at: number): void {
    this.#marked = at;
    for (const [i, option] of [...this.#list.children].entries())
      option.ariaSelected = `${i === at}`;
    if (at in this.#results) this.#input.setAttribute("aria-activedescendant", `result-${at}`);
    else this.#input.removeAttribute("aria-activedescendant");
  }

  #key(event: KeyboardEvent): void {
    const { length } = this.#results;
    const marked = this.#results[this.#marked];
    if (event.isComposing || this.#input.value === "") return;
    if (event.key === "Escape") this.#clear();
    else if (marked === undefined) return;
    else if (event.key === "Enter") this.#open(marked);
    else if (event.key === "ArrowDown") this.#mark((this.#marked + 1) % length);
    else if (event.key === "ArrowUp") this.#mark((this.#marked + length - 1) % length);
    else return;
    event.preventDefault();
    event.stopPropagation();
  }

  #open({ href }: Found): void {
    this.#clear();
    go(href);
  }

  #clear(): void {
    this.#input.value = "";
    this.#find();
  }
}
