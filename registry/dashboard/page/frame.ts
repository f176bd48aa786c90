// The dashboard's shell: the status bar with a one-sentence health summary, the navigation, and the
// router that opens the view for the URL.

import type { Health, LiveView } from "#agent/api/session/edges.ts";
import { andMore } from "#agent/base/format/list-format.ts";
import { TABS, VIEWS } from "./navigation.ts";
import { ProblemBanner } from "./problem-banner.ts";
import { linkNames } from "./problem-links.ts";
import { Search } from "./search.ts";
import { addressOf, currentAddress, link } from "./ui/address.ts";
import { actionButton, h, setAttribute, setContent, setText, svg } from "./ui/dom.ts";
import { counted, hasTraffic } from "./ui/format.ts";
import { nodeAddress } from "./ui/parts.ts";
import { LiveConnection, logOut, type Session } from "./ui/server.ts";
import { windowOf } from "./ui/time-window.ts";
import { emptyState, type Found, type View, type ViewKind } from "./ui/view.ts";

const UNKNOWN_VIEW: ViewKind = {
  path: "unknown",
  title: "No such view",
  about: "The link may be incomplete, or it may come from another version of the server.",
  open: () => ({ element: emptyState("Choose a view in the navigation.") }),
};

export class Frame {
  readonly element: HTMLElement;
  readonly #live: LiveConnection;
  readonly #over = new AbortController();
  readonly #sentence = h("p", { class: "sentence" });
  /**
   * Live region for screen readers. Updated only when the mesh's health changes, not with every
   * count.
   */
  readonly #spoken = h("p", { class: "unseen", role: "status" });
  readonly #pulse = h("span", { class: "pulse" });
  readonly #hosts = h("span", { class: "hosts" });
  readonly #version = h("span", { class: "version" });
  readonly #links = new Map(
    TABS.map((tab) => [tab, link(addressOf(tab.views[0].path), tab.title)]),
  );
  readonly #heading = h("h1", { tabindex: -1 });
  readonly #banner = new ProblemBanner();
  readonly #logoutError = h("p", { class: "error", role: "alert" });
  readonly #main = h("main");
  #open:
    | { kind: ViewKind; subject: string | undefined; view: View; closing: AbortController }
    | undefined;
  #last: LiveView | undefined;
  /** Differs from `#last` while the updates are paused. */
  #newest: LiveView | undefined;
  #isPaused = false;
  #alarm: string | undefined;

  constructor(session: Session, onOver: (reason?: string) => void) {
    const { signal } = this.#over;
    this.#live = new LiveConnection(session, windowOf(currentAddress().params), {
      onView: (view) => this.#show(view),
      onLost: (isBlocked) => this.#lost(isBlocked),
      onLoggedOut: () => {
        this.#close();
        onOver("Your session has ended: log in again.");
      },
    });
    const toContent = (): void => this.#heading.focus();
    const skip = actionButton({ class: "skip" }, toContent, "Skip to the content");
    const navigation = h("nav", { "aria-label": "Tabs" }, ...this.#links.values());
    const header = h(
      "header",
      {},
      skip,
      this.#bar(session, onOver),
      navigation,
      this.#logoutError,
      this.#banner.element,
    );
    this.element = h("div", { class: "mesh" }, header, this.#main);
    addEventListener("hashchange", () => this.route(), { signal });
    document.addEventListener("visibilitychange", () => this.#showLive(), { signal });
  }

  /** Opens the view for the current URL. */
  route(): void {
    const { path, params } = currentAddress();
    const kind = VIEWS.find((one) => one.path === path) ?? UNKNOWN_VIEW;
    const subject = kind.subjectOf?.(params);
    if (kind === this.#open?.kind && subject === this.#open.subject) {
      this.#open.view.showParams?.(params);
      this.#subscribe();
      return;
    }
    const before = this.#open;
    before?.closing.abort();
    const closing = new AbortController();
    const view = kind.open(closing.signal, subject);
    this.#open = { kind, subject, view, closing };
    for (const [{ views }, element] of this.#links)
      element.ariaCurrent = views.includes(kind) ? "true" : null;
    setText(this.#heading, subject ?? kind.title);
    this.#main.className = kind.about === undefined ? "full" : "view";
    const intro =
      kind.about === undefined || subject !== undefined
        ? []
        : [siblingLinks(kind), h("p", { class: "about" }, kind.about)];
    this.#main.replaceChildren(h("div", { class: "intro" }, this.#heading, ...intro), view.element);
    this.#main.scrollTop = 0;
    // Screen readers announce the new view when its heading takes the focus.
    if (before !== undefined) this.#heading.focus({ preventScroll: true });
    this.#showTitle();
    view.showParams?.(params);
    this.#showProblems();
    this.#showLive();
  }

  #showProblems(): void {
    if (this.#newest === undefined) return;
    const { problems, graph } = this.#newest;
    const shown = this.#open?.view.showProblems?.(this.#newest) ?? [];
    this.#banner.show(
      problems.filter((problem) => !shown.includes(problem)),
      graph,
    );
  }

  /** A hidden tab updates only its title. */
  #showLive(): void {
    this.#subscribe();
    if (this.#last !== undefined && !document.hidden) this.#open?.view.showLive?.(this.#last);
  }

  #subscribe(): void {
    const isResting = document.hidden || this.#open?.view.showLive === undefined;
    this.#live.subscribe(windowOf(currentAddress().params), isResting);
    this.element.classList.toggle("other-window", !isResting && this.#hasOtherWindow);
  }

  /** True until the figures of the selected window have arrived. */
  get #hasOtherWindow(): boolean {
    return this.#last?.graph.windowSeconds !== windowOf(currentAddress().params);
  }

  #known(): Found[] {
    const nodes = (this.#last?.graph.nodes ?? []).map(({ id, name, kind, namespace }) => ({
      name,
      kind: namespace === "" ? `${kind} in the graph` : `${kind} in ${namespace}`,
      also: id.slice(id.indexOf("/") + 1),
      href: nodeAddress(id),
    }));
    const views = VIEWS.map(({ title, path }) => ({
      name: title,
      kind: "view",
      href: addressOf(path),
    }));
    return [...nodes, ...views];
  }

  #setSummary({ content, health }: Summary): void {
    setContent(this.#sentence, content);
    if (this.#sentence.getAttribute("data-health") !== health)
      setText(this.#spoken, this.#sentence.textContent);
    setAttribute(this.#sentence, "data-health", health);
  }

  #close(): void {
    this.#live.close();
    this.#over.abort();
    this.#open?.closing.abort();
    document.title = "Ironmesh";
  }

  #bar(session: Session, onOver: () => void): HTMLElement {
    const leave = async (): Promise<void> => {
      const error = await logOut();
      setText(this.#logoutError, error ? `You are still logged in: ${error}. Try again.` : "");
      if (error !== undefined) return;
      this.#close();
      onOver();
    };
    const search = new Search(
      {
        known: () => this.#known(),
        load: async () => (await Promise.all(VIEWS.map(async (one) => one.find?.() ?? []))).flat(),
        onText: (text) => this.#open?.view.showSearch?.(text),
      },
      this.#over.signal,
    );
    const icon = h("img", { src: "/dashboard/icon.svg", alt: "", width: 28, height: 28 });
    return h(
      "div",
      { class: "bar" },
      h("a", { class: "brand", href: addressOf("") }, icon, "Ironmesh"),
      this.#sentence,
      this.#spoken,
      h("span", { class: "grow" }),
      search.element,
      h(
        "span",
        { class: "liveness" },
        this.#pulse,
        h("span", {}, this.#hosts, this.#version),
        this.#pause(),
      ),
      h("span", { class: "operator-name" }, session.operator),
      actionButton({ class: "quiet-button" }, () => void leave(), "Log out"),
    );
  }

  /** The button that freezes the view's figures. The summary in the bar stays live. */
  #pause(): HTMLElement {
    const bars = svg("path", { d: "M1 0h3v10H1zM6 0h3v10H6z" });
    const name = "Pause updates";
    const button = h(
      "button",
      { type: "button", class: "pause", title: name, "aria-label": name, "aria-pressed": "false" },
      svg("svg", { width: 10, height: 10, "aria-hidden": "true" }, bars),
    );
    button.addEventListener("click", () => {
      this.#isPaused = !this.#isPaused;
      button.ariaPressed = `${this.#isPaused}`;
    });
    return button;
  }

  #show(view: LiveView): void {
    const { mesh } = view;
    const isShown = !this.#isPaused || this.#hasOtherWindow;
    if (isShown) this.#last = view;
    this.element.classList.remove("stale");
    setText(this.#hosts, `${mesh.connected}/${mesh.hosts} hosts`);
    setText(this.#version, `, version ${mesh.version}`);
    setAttribute(this.#pulse, "data-health", mesh.connected < mesh.hosts ? "degraded" : "ok");
    this.#newest = view;
    this.#showProblems();
    const summary = summaryOf(view);
    this.#setSummary(summary);
    this.#alarm = summary.health === "failing" ? `✕ ${this.#sentence.textContent}` : undefined;
    this.#showTitle();
    if (isShown) this.#showLive();
  }

  /**
   * The graph's title names the failure. Other views retain their name, so the browser history
   * stays readable.
   */
  #showTitle(): void {
    const { path, title } = this.#open?.kind ?? UNKNOWN_VIEW;
    const plain = `${this.#alarm === undefined ? "" : "✕ "}${this.#open?.subject ?? title} · Ironmesh`;
    document.title = path === "" ? (this.#alarm ?? plain) : plain;
  }

  #lost(isBlocked: boolean): void {
    this.element.classList.add("stale");
    const blocked = "No live updates: a proxy drops WebSockets, or too many pages are open";
    const unreachable = "The server is not responding; showing the last known state";
    this.#setSummary(plainSummary(isBlocked ? blocked : unreachable, "degraded"));
    setAttribute(this.#pulse, "data-health", "failing");
  }
}

/** Links to the views of the same tab, if it has several. */
function siblingLinks(kind: ViewKind): HTMLElement | undefined {
  const tab = TABS.find(({ views }) => views.includes(kind));
  if (tab === undefined || tab.views.length === 1) return undefined;
  const links = tab.views.map((view) =>
    h("a", { href: addressOf(view.path), "aria-current": view === kind && "page" }, view.title),
  );
  return h("nav", { "aria-label": `Views of ${tab.title}` }, ...links);
}

interface Summary {
  readonly content: readonly Node[];
  readonly health: Health;
}

const plainSummary = (text: string, health: Health): Summary => ({
  content: [new Text(text)],
  health,
});

/** Only the list of `meshctl status` raises an alarm, because a window's figures outlast an outage. */
function summaryOf({ graph, problems }: LiveView): Summary {
  const [first, ...more] = problems.filter(({ silence }) => !silence);
  if (first !== undefined) {
    const isError = first.severity === "error";
    const text = `${isError ? "Error" : "Warning"} at ${first.place}${andMore(more.length)}`;
    return { content: linkNames(text, first, graph), health: isError ? "failing" : "degraded" };
  }
  const busy = graph.edges.filter(({ health }) => health !== "idle");
  const unhealthy = busy.filter(({ health }) => health !== "ok").length;
  if (unhealthy > 0) {
    const window = currentAddress().params.get("window") ?? undefined;
    const edges = link(
      addressOf("", { show: "problems", window }),
      counted(unhealthy, "unhealthy edge"),
    );
    return {
      content: [new Text("No alarm; "), edges, new Text(" in this window")],
      health: "idle",
    };
  }
  if (busy.length === 0)
    return plainSummary(
      graph.edges.some(hasTraffic) ? "No successful traffic" : "No traffic",
      "idle",
    );
  return plainSummary(
    busy.length === 1 ? "The only edge is healthy" : `All ${busy.length} edges are healthy`,
    "ok",
  );
}
