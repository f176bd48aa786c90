// A table with sorting, filtering and paging. The order and filter are stored in the URL. On a
// phone each row becomes a card.
import { addressWith, currentAddress, go } from "./address.ts";
import { actionButton, type Child, h, KeyedChildren, setAttribute, setText } from "./dom.ts";
import { emptyState } from "./view.ts";

const PAGE_ROWS = 50;
const collator = new Intl.Collator("en", { numeric: true });

export interface Column<T> {
  readonly title: string;
  /** The cell is replaced only when this result differs from the last one. */
  cell(row: T): Child;
  /** Makes the column sortable. */
  sortBy?(row: T): string | number;
  readonly isNumeric?: boolean;
}

export interface TableShape<T> {
  /** The accessible name, a plural: "Hosts". */
  readonly caption: string;
  /** The first column names the row. */
  readonly columns: readonly Column<T>[];
  keyOf(row: T): string;
  /** The text that the filter searches. Without it the table has no filter. */
  textOf?(row: T): string;
  /** Colours the row's border. A cell must state the same in text. */
  healthOf?(row: T): "ok" | "degraded" | "failing" | "idle";
  /** Shown instead of a table without rows. */
  readonly empty: string;
  /** Prefix of the parameters `q` and `sort`, for a second table in one view. */
  readonly prefix?: string;
}

export class Table<T> {
  readonly element: HTMLElement;
  readonly #shape: TableShape<T>;
  readonly #filter = h("input", { type: "search", placeholder: "Filter" });
  readonly #count = h("span", { class: "notes" });
  readonly #more = h("button", { type: "button", class: "quiet-button" }, "Show more");
  readonly #heads: readonly HTMLElement[];
  readonly #full: HTMLElement;
  readonly #empty: HTMLElement;
  readonly #body: KeyedChildren<T, HTMLElement>;
  #rows: readonly T[] = [];
  #visibleMax = PAGE_ROWS;

  constructor(shape: TableShape<T>) {
    this.#shape = shape;
    const body = h("tbody");
    this.#body = new KeyedChildren(body, () => rowOf(shape));
    this.#heads = shape.columns.map((column) => this.#head(column));
    this.#filter.ariaLabel = `Filter ${shape.caption.toLowerCase()}`;
    this.#filter.addEventListener("input", () => this.#set("q", this.#filter.value));
    this.#more.addEventListener("click", () => {
      this.#visibleMax += 4 * PAGE_ROWS;
      this.show(this.#rows);
    });
    const head = h("thead", {}, h("tr", {}, ...this.#heads));
    this.#full = h(
      "div",
      {},
      shape.textOf && h("div", { class: "tools" }, this.#filter, this.#count),
      h("table", {}, h("caption", {}, shape.caption), head, body),
      this.#more,
    );
    this.#empty = emptyState(shape.empty);
    this.element = h("div", { class: "table" }, this.#full, this.#empty);
  }

  /** Rows appear in the given order until the user sorts. Returns `element`. */
  show(rows: readonly T[]): HTMLElement {
    this.#rows = rows;
    const { columns, keyOf, textOf } = this.#shape;
    const [query, sort] = [this.#get("q"), this.#get("sort")];
    if (this.#filter.value !== query) this.#filter.value = query;
    const words = query.toLowerCase().split(/\s+/);
    const found = rows.filter((row) =>
      words.every((word) => textOf?.(row).toLowerCase().includes(word) ?? true),
    );
    const sign = sort.startsWith("-") ? -1 : 1;
    const sorted = columns.find(({ title }) => title === sort.replace(/^-/, ""));
    const by = sorted?.sortBy;
    if (by !== undefined) found.sort((a, b) => sign * compare(by(a), by(b)));
    for (const [i, head] of this.#heads.entries())
      head.ariaSort = columns[i] !== sorted ? null : sign > 0 ? "ascending" : "descending";
    this.#body.show(found.slice(0, this.#visibleMax), keyOf);
    this.#more.hidden = found.length <= this.#visibleMax;
    this.#count.role = query === "" ? null : "status";
    setText(
      this.#count,
      found.length === 0 ? "Nothing found" : `${found.length} of ${rows.length}`,
    );
    this.#full.hidden = rows.length === 0;
    this.#empty.hidden = rows.length > 0;
    return this.element;
  }

  #get(name: string): string {
    return currentAddress().params.get(`${this.#shape.prefix ?? ""}${name}`) ?? "";
  }

  #set(name: string, value: string): void {
    go(addressWith({ [`${this.#shape.prefix ?? ""}${name}`]: value }), "replace");
    this.show(this.#rows);
  }

  #head({ title, sortBy, isNumeric }: Column<T>): HTMLElement {
    const attributes = { scope: "col", class: isNumeric ? "numeric" : undefined };
    if (sortBy === undefined) return h("th", attributes, title);
    const [first, second] = isNumeric ? [`-${title}`, title] : [title, `-${title}`];
    const sort = (): void => this.#set("sort", this.#get("sort") === first ? second : first);
    return h("th", attributes, actionButton({}, sort, title));
  }
}

const compare = (a: string | number, b: string | number): number =>
  typeof a === "number" && typeof b === "number" ? a - b : collator.compare(`${a}`, `${b}`);

function rowOf<T>({ columns, healthOf }: TableShape<T>) {
  const cells = columns.map((column, i) => ({
    column,
    element: h(i === 0 ? "th" : "td", {
      scope: i === 0 && "row",
      class: column.isNumeric ? "numeric" : undefined,
      "data-title": column.title,
    }),
    // A copy, because the user may change the displayed node, for example by opening a <details>.
    last: null as Node | null,
  }));
  const element = h("tr", {}, ...cells.map((cell) => cell.element));
  const update = (row: T): void => {
    if (healthOf !== undefined) setAttribute(element, "data-health", healthOf(row));
    for (const cell of cells) {
      const made = cell.column.cell(row) ?? "";
      const node = typeof made === "string" ? new Text(made) : made;
      if (node.isEqualNode(cell.last)) continue;
      cell.last = node.cloneNode(true);
      cell.element.replaceChildren(node);
    }
  };
  return { element, update };
}
