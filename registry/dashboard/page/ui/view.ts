// The interface of a view, and the common implementation: a view that loads JSON, with loading and
// error states. To add a view, export a ViewKind and list it in
// registry/dashboard/page/navigation.ts. Every *.css file in registry/dashboard/page is bundled.
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { LiveView } from "#agent/api/session/edges.ts";
import { type Child, h, setText } from "./dom.ts";
import { get } from "./server.ts";

export interface ViewKind {
  /** The address is `#/PATH`. */
  readonly path: string;
  /** The text of the link, the heading and the browser's tab. */
  readonly title: string;
  /** One sentence under the heading. A view without it fills the window and has no visible heading. */
  readonly about?: string;
  /** The one item that the address names, if any. It becomes the heading, and gets a view of its own. */
  subjectOf?(params: URLSearchParams): string | undefined;
  /** `closed` aborts when the user leaves the view or logs out. */
  open(closed: AbortSignal, subject?: string): View;
  /**
   * The items that this view contributes to the search. Called when the search gains focus; never
   * rejects.
   */
  find?(): Promise<readonly Found[]>;
}

export interface Found {
  readonly name: string;
  /** Shown beside the name: "service in shop". */
  readonly kind: string;
  /** Searched but not shown: addresses, for example. */
  readonly also?: string;
  readonly href: string;
}

export interface View {
  /** The frame supplies the `h1`; headings in here start at `h2`. */
  readonly element: HTMLElement;
  /** Called after `open` and after each change of the address. The parameters are untrusted text. */
  showParams?(params: URLSearchParams): void;
  /** Called with each push of the server, every two seconds. */
  showLive?(live: LiveView): void;
  /** Called with each push, also while paused. The frame's banner omits the returned problems. */
  showProblems?(live: LiveView): readonly MeshProblem[];
  /** Called while the user types in the search. */
  showSearch?(text: string): void;
}

export interface Source<T> {
  /**
   * The path to fetch. It is refetched whenever this result changes. Undefined: show only
   * `controls`.
   */
  url(params: URLSearchParams): string | undefined;
  /** Fetch again this often while the tab is visible. Default: never. */
  readonly everyMs?: number;
  /** Visible in every state, above the content: a form, for example. */
  readonly controls?: HTMLElement;
  /**
   * Called when the data or the URL changes. Return the same elements (such as a Table's) to
   * preserve the focus.
   */
  show(data: T, params: URLSearchParams): readonly Child[];
}

/** Views do not refresh in a hidden tab, or while the user has paused the updates. */
export const isResting = (): boolean =>
  document.hidden || document.querySelector(".pause[aria-pressed=true]") !== null;

const RETRY_MS = 5_000;

/**
 * A view that fetches JSON from `source`. After a failed refresh, the last data stays on screen
 * below the error.
 */
export function loadedView<T extends object>(
  source: Source<T>,
  closed: AbortSignal,
): View & { showParams(params: URLSearchParams): void } {
  const status = h("p", { class: "notes", role: "status" });
  const error = h("p", { class: "error", role: "alert" });
  const content = h("div", { class: "content" });
  const element = h("div", { class: "loaded" }, source.controls, status, error, content);
  let params = new URLSearchParams();
  let url: string | undefined;
  let data: T | undefined;
  let loads = 0;
  let timer: ReturnType<typeof setTimeout> | undefined;
  const draw = (): void => setChildren(content, data ? source.show(data, params) : []);
  const load = async (): Promise<void> => {
    clearTimeout(timer);
    const requestId = ++loads;
    if (url === undefined || closed.aborted) return;
    const result = isResting() && data ? data : await get<T>(url, closed);
    if (requestId === loads && !closed.aborted) accept(result);
  };
  const accept = (result: T | string): void => {
    const hasFailed = typeof result === "string";
    const againMs = source.everyMs ?? (hasFailed ? RETRY_MS : undefined);
    if (againMs !== undefined) timer = setTimeout(() => void load(), againMs);
    element.ariaBusy = "false";
    setText(status, "");
    setText(error, hasFailed ? result : "");
    if (hasFailed || JSON.stringify(result) === JSON.stringify(data)) return;
    data = result;
    draw();
  };
  const showParams = (now: URLSearchParams): void => {
    params = now;
    const wanted = source.url(now);
    if (wanted !== url) {
      [url, data] = [wanted, undefined];
      element.ariaBusy = String(url !== undefined);
      setText(status, url === undefined ? "" : "Loading…");
      setText(error, "");
      void load();
    }
    draw();
  };
  return { element, showParams };
}

/** Replaces the children without moving the unchanged ones, so that they retain the focus. */
function setChildren(parent: Element, children: readonly Child[]): void {
  const nodes = children.flatMap((one) => (typeof one === "string" ? new Text(one) : (one ?? [])));
  for (const old of [...parent.childNodes]) if (!nodes.includes(old)) old.remove();
  for (const [i, node] of nodes.entries())
    if (parent.childNodes[i] !== node) parent.insertBefore(node, parent.childNodes[i] ?? null);
}

/** The empty state: a text about what is missing, and the command that adds it. */
export const emptyState = (text: string, command?: string): HTMLElement =>
  h("div", { class: "nothing" }, h("p", {}, text), command && h("code", {}, command));
