// Charts of requests, errors and latency over time, and a table of all services. URL parameters:
// `service` (its host), `range` (hour or day), `from` and `to` (Unix seconds).

import type { ChangeRow } from "#agent/api/operator/page-views.ts";
import type { SeriesPage, SeriesView } from "#agent/api/operator/series.ts";
import type { LiveView, NodeView } from "#agent/api/session/edges.ts";
import { addressOf, addressWith, go, link } from "#registry/dashboard/page/ui/address.ts";
import {
  Chart,
  type ChartShape,
  clockText,
  type Span,
  timesOf,
} from "#registry/dashboard/page/ui/chart.ts";
import { choice } from "#registry/dashboard/page/ui/choice.ts";
import { h, setText } from "#registry/dashboard/page/ui/dom.ts";
import {
  HEALTH_LABELS,
  HEALTH_ORDER,
  hasTraffic,
  msText,
  rateText,
  refusedText,
  successText,
} from "#registry/dashboard/page/ui/format.ts";
import { changeLink, stateLabel } from "#registry/dashboard/page/ui/parts.ts";
import { type Column, Table } from "#registry/dashboard/page/ui/table.ts";
import { loadedView, type View, type ViewKind } from "#registry/dashboard/page/ui/view.ts";
import { breakdownTables } from "./breakdown.ts";

export const TRAFFIC: ViewKind = {
  path: "traffic",
  title: "Traffic",
  about: "Requests, errors and latency of the last day. Drag across a chart to zoom in.",
  open: (closed) => new Traffic(closed),
};

const REFRESH_MS = 30_000;
const WHOLE = { from: undefined, to: undefined };
const rounded = (value: number): string => `${Number(value.toPrecision(3))}`;
const DASH = [5, 3];

const CHARTS: readonly ChartShape[] = [
  {
    title: "Requests",
    lines: [
      { measure: "requestsPerSecond", label: "requests", colour: "--accent" },
      { measure: "connectionsPerSecond", label: "connections", colour: "--muted", dash: DASH },
    ],
    text: (value) => `${rounded(value)}/s`,
    topMin: 1,
  },
  {
    title: "Errors",
    lines: [
      { measure: "failedRatio", label: "failed", colour: "--bad" },
      { measure: "refusedRatio", label: "refused", colour: "--warn", dash: DASH },
    ],
    text: (value) => `${Number((value * 100).toPrecision(2))} %`,
    topMin: 0.01,
  },
  {
    title: "Latency",
    lines: [
      { measure: "p50Ms", label: "p50", colour: "--ok" },
      { measure: "p95Ms", label: "p95", colour: "--accent" },
      { measure: "p99Ms", label: "p99", colour: "--muted", dash: [2, 2] },
    ],
    text: (ms) => (ms === 0 ? "0 ms" : msText(ms)),
    topMin: 1,
  },
];

class Traffic implements View {
  readonly element: HTMLElement;
  readonly #loaded: ReturnType<typeof loadedView>;
  readonly #charts: readonly Chart[];
  readonly #grid: HTMLElement;
  readonly #range = choice("range", "Range", { day: "Last day", hour: "Last hour" }, WHOLE);
  readonly #subject = h("strong", { class: "subject" });
  readonly #links = h("span", { class: "tools" });
  readonly #retention = h("p", { class: "notes kept" });
  readonly #partial = h("p", { class: "caution" });
  readonly #values = valueTable();
  readonly #details = h("details", {}, h("summary", {}, "The charts as a table"));
  readonly #services = serviceTable();
  readonly #breakdown: ReturnType<typeof loadedView>;
  readonly #changes = changeTable();
  readonly #changeCount = h("summary");
  readonly #changeList = h(
    "details",
    { class: "marked" },
    this.#changeCount,
    this.#changes.element,
  );
  #service: string | undefined;

  constructor(closed: AbortSignal) {
    const zoom = ([from, to]: Span): void =>
      go(addressWith({ from: `${Math.floor(from)}`, to: `${Math.ceil(to)}` }), "replace");
    this.#charts = CHARTS.map((shape) => new Chart(shape, zoom, closed));
    this.#grid = h("div", { class: "charts" }, ...this.#charts.map(({ element }) => element));
    this.#details.append(this.#values.element);
    const url = (params: URLSearchParams): string => {
      const range = params.get("range") === "hour" ? "hour" : "day";
      return `/dashboard/series?${new URLSearchParams({ range, service: params.get("service") ?? "" })}`;
    };
    const controls = h("div", { class: "tools" }, this.#subject, this.#links, this.#range.element);
    this.#loaded = loadedView<SeriesPage>(
      { url, controls, everyMs: REFRESH_MS, show: (data, params) => this.#show(data, params) },
      closed,
    );
    this.#breakdown = breakdownTables(closed);
    const services = [h("h2", {}, "Services now"), this.#services.element];
    this.element = h(
      "div",
      { class: "traffic" },
      this.#loaded.element,
      this.#breakdown.element,
      ...services,
    );
  }

  showParams(params: URLSearchParams): void {
    const service = params.get("service") ?? "";
    if (service !== (this.#service ?? service)) this.#subject.scrollIntoView({ block: "center" });
    this.#service = service;
    setText(this.#subject, service || "All services");
    this.#range.show(params);
    this.#links.replaceChildren(
      ...(params.has("from") ? [link(addressWith(WHOLE), "Zoom out")] : []),
      ...(service === ""
        ? []
        : [
            link(addressOf("", { node: `service/${service}` }), "In the graph"),
            link(addressWith({ service: undefined }), "All services"),
          ]),
    );
    this.#loaded.showParams(params);
    this.#breakdown.showParams(params);
  }

  showLive({ graph, mesh }: LiveView): void {
    const services = graph.nodes.filter(({ id }) => id.startsWith("service/"));
    this.#services.show(services.sort((a, b) => HEALTH_ORDER[a.health] - HEALTH_ORDER[b.health]));
    const missing = [
      mesh.connected < mesh.hosts &&
        `${mesh.connected} of ${mesh.hosts} hosts report now. Only their reports count.`,
      ...(graph.notes.missing ?? []),
      graph.notes.omitted > 0 &&
        `${graph.notes.omitted} calls are not itemised because of the limit on edges.`,
    ];
    setText(this.#partial, missing.filter(Boolean).join(" "));
  }

  #show(series: SeriesPage, params: URLSearchParams): HTMLElement[] {
    const times = timesOf(series);
    const [first = 0, last = 1] = [times[0], times.at(-1)];
    const [from, to] = [Number(params.get("from")), Number(params.get("to"))];
    const isZoomed = from < to && from < last && to > first;
    // If the server started recently, its few points use the whole width.
    const known = Math.min(Math.max(first, series.sinceMs / 1_000), last - series.stepMs / 100);
    const span: Span = isZoomed ? [Math.max(from, first), Math.min(to, last)] : [known, last];
    for (const chart of this.#charts) chart.show(series, span);
    const steps = times.map((at, i) => ({ at, i, series }));
    const isVisible = ({ at, i }: Step): boolean =>
      at >= span[0] && at <= span[1] && series.values.requestsPerSecond[i] !== null;
    this.#values.show(steps.filter(isVisible).reverse());
    const isOutOfRange = params.has("from") && !isZoomed;
    setText(this.#retention, retentionText(series, isOutOfRange));
    const untilMs = isZoomed ? span[1] * 1_000 + series.stepMs : Number.POSITIVE_INFINITY;
    const changes = series.changes.filter(({ atMs }) => atMs >= span[0] * 1_000 && atMs < untilMs);
    this.#changes.show(changes);
    setText(
      this.#changeCount,
      `Configuration changes (${changes.length}), marked by vertical lines`,
    );
    return [this.#partial, this.#grid, this.#retention, this.#details, this.#changeList];
  }
}

function retentionText(series: SeriesView, isOutOfRange: boolean): string {
  const { isRecorded, sinceMs, fromMs, stepMs, values, partial } = series;
  if (!isRecorded)
    return "The server has reached its limit of time series, so this service counts only in the mesh total.";
  const zone = new Intl.DateTimeFormat("en").resolvedOptions().timeZone;
  return [
    isOutOfRange && "The times of this link are outside the range that the server keeps.",
    values.requestsPerSecond.every((value) => value === null) &&
      `The first point appears within ${(2 * stepMs) / 60_000} min.`,
    `One point is ${stepMs / 60_000} min. Times are in ${zone}.`,
    partial &&
      `Another config server's traffic is missing from ${partial.minutes} min, last at ${clockText(partial.lastAtMs / 1_000)}.`,
    sinceMs > fromMs && `This server has data only since ${clockText(sinceMs / 1_000)}.`,
  ]
    .filter(Boolean)
    .join(" ");
}

interface Step {
  readonly at: number;
  readonly i: number;
  readonly series: SeriesView;
}

function valueTable(): Table<Step> {
  const columns = CHARTS.flatMap(({ lines, text }) =>
    lines.map(({ measure, label }): Column<Step> => {
      const of = ({ series, i }: Step): number => series.values[measure][i] ?? -1;
      const cell = (step: Step): string => (of(step) < 0 ? "–" : text(of(step)));
      return { title: label, cell, sortBy: of, isNumeric: true };
    }),
  );
  return new Table<Step>({
    caption: "Values of the charts",
    columns: [{ title: "At", cell: ({ at }) => clockText(at) }, ...columns],
    keyOf: ({ at }) => `${at}`,
    empty: "No interval is complete yet.",
    prefix: "steps-",
  });
}

const changeTable = (): Table<ChangeRow> =>
  new Table<ChangeRow>({
    caption: "Configuration changes",
    columns: [
      { title: "At", cell: ({ atMs }) => clockText(atMs / 1_000) },
      { title: "Version", cell: (change) => changeLink(change) },
      { title: "By", cell: ({ user }) => user },
      {
        title: "Change",
        cell: ({ lines, lineCount }) =>
          `${lines[0]}${lineCount > 1 ? ` and ${lineCount - 1} more` : ""}`,
      },
    ],
    keyOf: ({ version }) => `${version}`,
    empty: "No resource has changed in this period.",
    prefix: "changes-",
  });

function serviceTable(): Table<NodeView> {
  const figure = (
    title: string,
    text: (figures: NodeView["figures"]) => string,
    name: Exclude<keyof NodeView["figures"], "connections">,
  ): Column<NodeView> => ({
    title,
    cell: (row) => (hasTraffic(row) ? text(row.figures) : "–"),
    sortBy: ({ figures }) => figures[name] ?? -1,
    isNumeric: true,
  });
  return new Table<NodeView>({
    caption: "Services",
    columns: [
      {
        title: "Service",
        cell: ({ id, name }) => link(addressWith({ service: id.slice("service/".length) }), name),
        sortBy: ({ name }) => name,
      },
      { title: "Namespace", cell: (row) => row.namespace, sortBy: (row) => row.namespace },
      {
        title: "Health",
        cell: ({ health }) => stateLabel(HEALTH_LABELS[health], health),
        sortBy: ({ health }) => HEALTH_ORDER[health],
      },
      figure("Rate", rateText, "requestsPerSecond"),
      figure("Success", successText, "successRatio"),
      figure("Refused", refusedText, "refusedRatio"),
      figure("p95", ({ p95Ms }) => msText(p95Ms), "p95Ms"),
    ],
    keyOf: ({ id }) => id,
    textOf: ({ id }) => id.slice("service/".length),
    healthOf: ({ health }) => health,
    empty: "No service is declared yet.",
  });
}
