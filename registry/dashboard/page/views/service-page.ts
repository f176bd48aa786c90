// The page of one service: its health, charts, callers, upstreams, endpoints, policies and changes.

import type { BreakdownView } from "#agent/api/session/breakdown.ts";
import type { LiveProblem, LiveView, ServiceView } from "#agent/api/session/edges.ts";
import { ProblemBanner } from "#registry/dashboard/page/problem-banner.ts";
import { addressOf, link } from "#registry/dashboard/page/ui/address.ts";
import { type Child, h, setAttribute, setText } from "#registry/dashboard/page/ui/dom.ts";
import { figureItems } from "#registry/dashboard/page/ui/figures.ts";
import { HEALTH_LABELS } from "#registry/dashboard/page/ui/format.ts";
import { changeLink, dataUrl, namedResourceLink, when } from "#registry/dashboard/page/ui/parts.ts";
import { Table } from "#registry/dashboard/page/ui/table.ts";
import { windowChoice, windowOf } from "#registry/dashboard/page/ui/time-window.ts";
import { loadedView, type View } from "#registry/dashboard/page/ui/view.ts";
import { BreakdownTables } from "./breakdown.ts";
import { EdgeTable } from "./edge-table.ts";
import { Rollouts } from "./rollouts.ts";
import { problemsOf } from "./service-problems.ts";
import { TrafficCharts } from "./traffic-charts.ts";

const STORED_REFRESH_MS = 10_000;
const BREAKDOWN_REFRESH_MS = 5_000;

export class ServicePage implements View {
  readonly element: HTMLElement;
  readonly #id: string;
  readonly #state = h("span", { class: "state" });
  readonly #where = h("span", { class: "where" });
  readonly #window = windowChoice();
  readonly #problems = new ProblemBanner();
  readonly #figures = h("dl", { class: "figures" });
  readonly #charts: TrafficCharts;
  readonly #rollouts = new Rollouts();
  readonly #callers = new EdgeTable({
    caption: "Callers",
    ends: { source: "Caller" },
    empty: "No client has called this service in this time window.",
    prefix: "callers-",
  });
  readonly #upstreams = new EdgeTable({
    caption: "Upstreams",
    ends: { destination: "Upstream" },
    empty: "",
    prefix: "upstreams-",
  });
  readonly #upstreamSection = section("Upstreams", this.#upstreams.element);
  readonly #breakdown = new BreakdownTables();
  readonly #policies = policyTable();
  readonly #changes = changeTable(() => this.#nowMs);
  readonly #storedSections = [
    section("Policies and routes", this.#policies.element),
    section("Last changes", this.#changes.element),
  ];
  readonly #sources: readonly ReturnType<typeof loadedView>[];
  /** Hidden while the mesh has no such service. */
  readonly #body: HTMLElement;
  #stored: ServiceView | undefined;
  #nowMs = Date.now();

  constructor(host: string, closed: AbortSignal) {
    this.#id = `service/${host}`;
    this.#problems.element.ariaLabel = "Problems of the service";
    this.#charts = new TrafficCharts(host, closed);
    const stored = loadedView<ServiceView>(
      {
        url: () => `/dashboard/service?${new URLSearchParams({ host })}`,
        everyMs: STORED_REFRESH_MS,
        show: (view) => this.#showStored(view),
      },
      closed,
    );
    const breakdown = loadedView<BreakdownView>(
      {
        url: (params) => dataUrl("breakdown", { service: host, window: `${windowOf(params)}` }),
        everyMs: BREAKDOWN_REFRESH_MS,
        show: (view) => this.#breakdown.showTraffic(view),
      },
      closed,
    );
    this.#sources = [stored, breakdown];
    const summary = h(
      "div",
      { class: "heading summary" },
      this.#state,
      this.#where,
      link(addressOf("", { focus: this.#id }), "Show in the graph"),
      link(addressOf("explain", { to: host }), "Explain a call"),
      this.#window.element,
    );
    this.#body = h(
      "div",
      {},
      summary,
      this.#problems.element,
      this.#figures,
      this.#charts.element,
      this.#rollouts.element,
      section("Callers", this.#callers.element),
      this.#upstreamSection,
      section("Endpoints", this.#breakdown.endpoints),
      breakdown.element,
    );
    this.element = h("div", { class: "service" }, this.#body, stored.element);
  }

  showParams(params: URLSearchParams): void {
    this.#window.show(params);
    this.#charts.showParams(params);
    for (const source of this.#sources) source.showParams(params);
  }

  showProblems({ graph, problems }: LiveView): readonly LiveProblem[] {
    const node = graph.nodes.find(({ id }) => id === this.#id);
    const own = node === undefined ? [] : problemsOf(node, problems);
    this.#problems.show(own, graph);
    return own;
  }

  showLive(live: LiveView): void {
    const { graph, rollouts } = live;
    const node = graph.nodes.find(({ id }) => id === this.#id);
    this.#nowMs = graph.atMs;
    this.#changes.show(this.#stored?.changes ?? []); // their ages
    this.#body.hidden = node === undefined;
    if (node === undefined) return;
    setText(this.#state, HEALTH_LABELS[node.health]);
    setAttribute(this.#state, "data-health", node.health);
    this.#figures.replaceChildren(...figureItems(node.figures));
    this.#charts.showLive(live);
    const outgoing = graph.edges.filter(({ source }) => source === this.#id);
    this.#callers.show(
      graph,
      graph.edges.filter(({ destination }) => destination === this.#id),
    );
    this.#upstreams.show(graph, outgoing);
    this.#upstreamSection.hidden = outgoing.length === 0;
    const own = this.#stored?.policies.filter(({ kind }) => kind === "Rollout") ?? [];
    this.#rollouts.show(rollouts.filter(({ name }) => own.some(({ title }) => title === name)));
  }

  #showStored(view: ServiceView): Child[] {
    this.#stored = view;
    const ports = view.ports.map(({ port, name, protocol }) =>
      [port, protocol || "detected", name].filter(Boolean).join("/"),
    );
    setText(this.#where, [...ports, ...view.addresses].join(" · "));
    this.#breakdown.showEndpoints(view.endpoints);
    this.#policies.show(view.policies);
    this.#changes.show(view.changes);
    return this.#storedSections;
  }
}

const section = (title: string, content: HTMLElement): HTMLElement =>
  h("section", {}, h("h2", {}, title), content);

const policyTable = () =>
  new Table<ServiceView["policies"][number]>({
    caption: "Policies and routes",
    columns: [
      { title: "Name", cell: ({ kind, title }) => namedResourceLink(kind, title) },
      { title: "Kind", cell: ({ kind }) => h("span", { class: "whole" }, kind) },
      { title: "Effect", cell: ({ effect }) => effect },
    ],
    keyOf: ({ kind, title }) => `${kind} ${title}`,
    empty: "No resource applies to this service.",
  });

const changeTable = (nowMs: () => number) =>
  new Table<ServiceView["changes"][number]>({
    caption: "Last changes",
    columns: [
      { title: "Version", cell: (change) => changeLink(change) },
      { title: "When", cell: ({ atMs }) => when(Math.min(atMs, nowMs()), nowMs()) },
      { title: "By", cell: ({ user }) => user },
      { title: "Change", cell: ({ action }) => action },
    ],
    keyOf: ({ version, action }) => `${version} ${action}`,
    empty: "None in the retained audit log.",
  });
