// A time series chart, drawn by uPlot on a canvas. It adapts to its box's size and to the colour
// scheme.
import type uPlot from "uplot";
import type { Measure, SeriesPage, SeriesView } from "#agent/api/operator/series.ts";
import { h, setText } from "./dom.ts";
import { timeText } from "./format.ts";
import { changeLink } from "./parts.ts";

const HEIGHT = 160;
/** The pixels that a mark's label needs. */
const MARK_LABEL_WIDTH = 88;

export interface ChartShape {
  readonly title: string;
  /** `colour` names a custom property of page.css. Dashes distinguish the lines without colour. */
  readonly lines: readonly { measure: Measure; label: string; colour: string; dash?: number[] }[];
  text(value: number): string;
  /** The axis reaches at least this value, so that noise does not look like a peak. */
  readonly topMin: number;
}

/** Seconds since the epoch. */
export type Span = readonly [from: number, to: number];

/** The changes of one step. Only those that concern the chart's service give it a version. */
interface Mark {
  readonly at: number;
  readonly title: string;
  readonly version: number | undefined;
}

export const timesOf = ({ fromMs, stepMs, values }: SeriesView): number[] =>
  values.requestsPerSecond.map((_, i) => (fromMs + i * stepMs) / 1_000);

/** An axis has no room for dates, and the charts' heading names the zone. */
const tickText = (seconds: number): string => timeText(seconds * 1_000).slice(11, 16);

export class Chart {
  readonly element: HTMLElement;
  readonly #shape: ChartShape;
  readonly #onZoom: (span: Span) => void;
  readonly #closed: AbortSignal;
  readonly #box = h("div", { class: "plot", "aria-hidden": "true" });
  readonly #summary = h("p", { class: "notes" });
  #plot: uPlot | undefined;
  #data: uPlot.AlignedData = [[]];
  #span: Span = [0, 1];
  #marks: readonly Mark[] = [];
  readonly #markLayer = h("div");

  constructor(shape: ChartShape, onZoom: (span: Span) => void, closed: AbortSignal) {
    this.#shape = shape;
    this.#onZoom = onZoom;
    this.#closed = closed;
    const title = h("h2", {}, shape.title);
    this.element = h("section", { class: "chart" }, title, this.#summary, this.#box);
    const resizes = new ResizeObserver(() => this.#plot?.setSize(this.#size));
    resizes.observe(this.#box);
    const discard = (): void => {
      this.#plot?.destroy();
      this.#plot = undefined;
    };
    const repaint = (): void => {
      discard();
      void this.#draw();
    };
    const scheme = matchMedia("(prefers-color-scheme: dark)");
    scheme.addEventListener("change", repaint, { signal: closed });
    closed.addEventListener("abort", () => {
      resizes.disconnect();
      discard();
    });
  }

  show(series: SeriesPage, span: Span): void {
    const { lines, text } = this.#shape;
    const times = timesOf(series);
    this.#span = span;
    // A point is drawn at the start of its step, so a change's exact time would follow its effect.
    const nextMs = series.fromMs + times.length * series.stepMs;
    const steps = Map.groupBy(
      series.changes,
      ({ atMs }) => Math.min(nextMs, atMs - (atMs % series.stepMs)) / 1_000,
    );
    this.#marks = [...steps]
      .filter(([at]) => at + series.stepMs / 1_000 > span[0] && at <= span[1])
      .map(([at, changes]) => ({
        at,
        version: changes.find(({ isRelated }) => isRelated)?.version,
        title: changes.map(({ version, lines }) => `version ${version}: ${lines[0]}`).join("\n"),
      }));
    this.#data = [times, ...lines.map(({ measure }) => [...series.values[measure]])];
    // This sentence is the text alternative for screen readers.
    const peaks = lines.flatMap(({ measure, label }) => {
      const values = times.map((at, i) =>
        at < span[0] || at > span[1] ? 0 : (series.values[measure][i] ?? 0),
      );
      const top = Math.max(...values);
      const at = tickText(times[values.indexOf(top)] ?? 0);
      return top > 0 ? `${label} ${text(top)} at ${at} UTC` : [];
    });
    setText(this.#summary, peaks.length === 0 ? "None" : `Highest: ${peaks.slice(-2).join(", ")}`);
    void this.#draw();
  }

  get #size(): { width: number; height: number } {
    return { width: Math.max(200, this.#box.clientWidth), height: HEIGHT };
  }

  async #draw(): Promise<void> {
    const { default: Plot } = await import("uplot");
    if (this.#closed.aborted || this.#data[0].length === 0) return;
    if (this.#plot === undefined) this.#plot = new Plot(this.#options(), this.#data, this.#box);
    else this.#plot.setData(this.#data);
  }

  #drawMarks(plot: uPlot): void {
    let labelledLeft = Number.POSITIVE_INFINITY;
    // Newest first, so the newest label stays if two would overlap.
    const marks = this.#marks.map(({ at, title, version }) => {
      const left = Math.max(0, plot.valToPos(at, "x"));
      // A label ends at its line, unless that is near the left border.
      const isBefore = left > MARK_LABEL_WIDTH;
      const start = isBefore ? left - MARK_LABEL_WIDTH : left;
      const hasSpace = version !== undefined && start + MARK_LABEL_WIDTH <= labelledLeft;
      const attributes = { class: "change-mark", title, "data-related": version !== undefined };
      const mark = h("span", attributes);
      if (hasSpace) {
        // The table of changes has the same links for the keyboard.
        const label = Object.assign(changeLink({ version }), { tabIndex: -1 });
        label.classList.toggle("before", isBefore);
        labelledLeft = start;
        mark.append(label);
      }
      mark.style.left = `${left}px`;
      return mark;
    });
    this.#markLayer.replaceChildren(...marks);
    plot.over.append(this.#markLayer);
  }

  #options(): uPlot.Options {
    const { lines, text, topMin } = this.#shape;
    const style = getComputedStyle(document.documentElement);
    const colour = (name: string): string => style.getPropertyValue(name);
    const axis = {
      stroke: colour("--muted"),
      font: `12px ${style.fontFamily}`,
      grid: { stroke: colour("--dots"), width: 1 },
      ticks: { show: false },
    };
    // Without a cursor the legend shows the newest step.
    const legend = (format: (value: number) => string): uPlot.Series.Value => {
      return (plot, value, line, at) => {
        const current = at === null ? plot.data[line]?.at(-1) : value;
        return typeof current === "number" ? format(current) : "–";
      };
    };
    const zoom = (plot: uPlot): void => {
      const { left, width } = plot.select;
      plot.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
      if (width > 8) this.#onZoom([plot.posToVal(left, "x"), plot.posToVal(left + width, "x")]);
    };
    // By default, uPlot starts no drag on a change's mark.
    const mousedown: uPlot.Cursor.MouseListenerFactory = (_, __, handle) => (event) =>
      event.button === 0 && !(event.target instanceof HTMLAnchorElement) ? handle(event) : null;
    return {
      ...this.#size,
      padding: [20, 16, 0, 0],
      cursor: {
        y: false,
        sync: { key: "traffic" },
        drag: { setScale: false },
        bind: { mousedown },
      },
      hooks: { setSelect: [zoom], draw: [(plot) => this.#drawMarks(plot)] },
      scales: {
        x: { range: () => [...this.#span] },
        y: { range: (_, __, top) => [0, Math.max(topMin, (top ?? 0) * 1.1)] },
      },
      axes: [
        { ...axis, size: 28, space: 70, values: (_, ticks) => ticks.map(tickText) },
        { ...axis, size: 62, values: (_, ticks) => ticks.map(text) },
      ],
      series: [
        { label: "At", value: legend(tickText) },
        ...lines.map((line, i) => ({
          label: line.label,
          stroke: colour(line.colour),
          width: 1.5,
          dash: line.dash ?? [],
          value: legend(text),
          points: { show: false, filter: isolatedPoints },
          ...(i === 0 ? { fill: `${colour(line.colour)}22` } : {}),
        })),
      ],
    };
  }
}

/** The indices of the values between two gaps, which no line reaches. */
function isolatedPoints({ data }: uPlot, line: number): number[] {
  const values = [...(data[line] ?? [])];
  const isKnown = (i: number): boolean => typeof values[i] === "number";
  return [...values.keys()].filter((i) => isKnown(i) && !isKnown(i - 1) && !isKnown(i + 1));
}
