// Charts of requests, errors and latency over time, with the changes marked. URL parameters: `range`
// (hour or day), `from` and `to` (Unix seconds).

import type { ChangeRow } from "#agent/api/operator/page-views.ts";
import type { SeriesPage, SeriesView } from "#agent/api/operator/series.ts";
import type { LiveView } from "#agent/api/session/edges.ts";
import { addressWith, go, link } from "#registry/dashboard/page/ui/address.ts";
import { timeCell } from "#registry/dashboard/page/ui/call-parts.ts";
import { Chart, type ChartShape, type Span, timesOf } from "#registry/dashboard/page/ui/chart.ts";
import { choice } from "#registry/dashboard/page/ui/choice.ts";
import { h, setText } from "#registry/dashboard/page/ui/dom.ts";
import { msText, timeText } from "#registry/dashboard/page/ui/format.ts";
import { changeLink } from "#registry/dashboard/page/ui/parts.ts";
import { type Column, Table } from "#registry/dashboard/page/ui/table.ts";
import { loadedView } from "#registry/dashboard/page/ui/view.ts";

const REFRESH_MS = 10_000;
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
    topMin: 0.001,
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

export class TrafficCharts {
  readonly element: HTMLElement;
  readonly #loaded: ReturnType<typeof loadedView>;
  readonly #charts: readonly Chart[];
  readonly #grid: HTMLElement;
  readonly #range = choice("range", "Range", { hour: "Last hour", day: "Last day" }, WHOLE);
  readonly #zoomOut = link("", "Zoom out");
  readonly #retention = h("span", { class: "notes kept" });
  readonly #partial = h("p", { class: "caution" });
  readonly #values = valueTable();
  readonly #changes = changeTable();
  readonly #changeCount = h("summary");
  readonly #tables = h(
    "div",
    { class: "chart-tables" },
    h("details", { class: "marked" }, this.#changeCount, this.#changes.element),
    h(
      "details",
      { class: "values" },
      h("summary", {}, "The charts as a table"),
      this.#values.element,
    ),
  );

  /** `service`: its host, or undefined for the whole mesh. */
  constructor(service: string | undefined, closed: AbortSignal) {
    const zoom = ([from, to]: Span): void =>
      go(addressWith({ from: `${Math.floor(from)}`, to: `${Math.ceil(to)}` }), "replace");
    this.#charts = CHARTS.map((shape) => new Chart(shape, zoom, closed));
    this.#grid = h("div", { class: "charts" }, ...this.#charts.map(({ element }) => element));
    const url = (params: URLSearchParams): string => {
      const range = params.get("range") === "day" ? "day" : "hour";
      return `/dashboard/series?${new URLSearchParams({ range, service: service ?? "" })}`;
    };
    const title = h("h2", {}, service === undefined ? "All traffic" : "Traffic");
    const controls = h(
      "div",
      { class: "heading" },
      title,
      this.#retention,
      this.#zoomOut,
      this.#range.element,
    );
    this.#loaded = loadedView<SeriesPage>(
      { url, controls, everyMs: REFRESH_MS, show: (data, params) => this.#show(data, params) },
      closed,
    );
    this.element = h("section", { class: "traffic" }, this.#partial, this.#loaded.element);
  }

  showParams(params: URLSearchParams): void {
    this.#range.show(params);
    this.#zoomOut.href = addressWith(WHOLE);
    this.#zoomOut.hidden = !params.has("from");
    this.#loaded.showParams(params);
  }

  showLive({ graph, mesh }: LiveView): void {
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
    // The axis includes the next step, so that a change is marked before its point exists.
    const [first, last] = [series.fromMs / 1_000, (times.at(-1) ?? 0) + series.stepMs / 1_000];
    const [from, to] = [Number(params.get("from")), Number(params.get("to"))];
    const isZoomed = from < to && from < last && to > first;
    // If the server started recently, its few points use the whole width.
    const known = Math.min(
      Math.max(first, (series.sinceMs - series.stepMs) / 1_000),
      last - series.stepMs / 100,
    );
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
    return [this.#grid, this.#tables];
  }
}

function retentionText(series: SeriesView, isOutOfRange: boolean): string {
  const { isRecorded, sinceMs, fromMs, stepMs, values, partial } = series;
  if (!isRecorded)
    return "The server has reached its limit of time series, so this service counts only in the mesh total.";
  return [
    isOutOfRange && "The times of this link are outside the range that the server keeps.",
    values.requestsPerSecond.every((value) => value === null) &&
      `The first point appears within ${(2 * stepMs) / 60_000} min.`,
    `One point is ${stepMs / 60_000} min. Times are in UTC. Drag to zoom.`,
    partial &&
      `The reports of a host or of another config server are missing from ${partial.minutes} min, last at ${timeText(partial.lastAtMs)}.`,
    sinceMs > fromMs && `This server has data only since ${timeText(sinceMs)}.`,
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
    columns: [{ title: "At", cell: ({ at }) => timeCell(at * 1_000) }, ...columns],
    keyOf: ({ at }) => `${at}`,
    empty: "No interval is complete yet.",
    prefix: "steps-",
  });
}

const changeTable = (): Table<ChangeRow> =>
  new Table<ChangeRow>({
    caption: "Configuration changes",
    columns: [
      { title: "At", cell: ({ atMs }) => timeCell(atMs) },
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
