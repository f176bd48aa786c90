// Draws one edge of the graph: its line, and a label with its figures.

import type { EdgeView, Figures } from "#agent/api/session/edges.ts";
import { setAttribute, setText, svg } from "#registry/dashboard/page/ui/dom.ts";
import {
  callRate,
  hasTraffic,
  isQuiet,
  MTLS_LABELS,
  msText,
  outcomeText,
  rateText,
  refusedText,
  successText,
} from "#registry/dashboard/page/ui/format.ts";
import { lock } from "#registry/dashboard/page/ui/lock.ts";
import { type Box, type Line, pathOf } from "./edge-route.ts";
import { type Layout, PILL } from "./layout.ts";

export interface DrawnEdge {
  /** Returns the area of the label. */
  update(edge: EdgeView): Box;
  readonly element: SVGGElement;
  readonly line: SVGGElement;
}

export function drawEdge(edge: EdgeView, layout: Layout): DrawnEdge | undefined {
  const placed = layout.edges.get(edge.id);
  if (placed === undefined) return undefined;
  const path = pathOf(placed.line);
  const stroke = svg("path", { class: "stroke", d: path });
  const [title, lineTitle] = [svg("title"), svg("title")];
  const line = svg(
    "g",
    { class: "line" },
    lineTitle,
    svg("path", { class: "reach", d: path }),
    stroke,
    svg("path", { class: "head", d: headAt(placed.line) }),
  );
  const labelText = svg("text", { y: 4, "text-anchor": "middle" });
  const { height } = PILL;
  const pill = svg("rect", { y: -height / 2, height, rx: height / 2 });
  const key = lock();
  const element = svg(
    "g",
    { class: "label", transform: `translate(${placed.label.x} ${placed.label.y})` },
    title,
    pill,
    key.element,
    labelText,
  );
  const update = (now: EdgeView): Box => {
    for (const one of [line, element]) setAttribute(one, "data-health", now.health);
    setAttribute(stroke, "stroke-width", thickness(now).toFixed(1));
    const text = layout.detail === "labels" ? labelOf(now) : shortLabelOf(now);
    // A short label has a lock only as a warning.
    const hasLock = now.mtls !== "unknown" && (layout.detail === "labels" || now.mtls !== "all");
    const width = Math.min(PILL.width, (hasLock ? 32 : 14) + 7 * text.length);
    key.show(hasLock ? now.mtls : "unknown");
    setAttribute(labelText, "x", hasLock ? "8" : "0");
    setText(labelText, text);
    setAttribute(pill, "x", `${-width / 2}`);
    setAttribute(pill, "width", `${width}`);
    setAttribute(key.element, "transform", `translate(${-width / 2 + 7} -7)`);
    for (const one of [title, lineTitle]) setText(one, tooltipOf(now));
    return { ...placed.label, width, height };
  };
  return { element, line, update };
}

const labelOf = ({ health, figures, problem, slow }: EdgeView): string => {
  // The graph has such an edge only if its silence is an outage.
  if (
    problem !== undefined &&
    !slow &&
    !hasTraffic({ health: "idle", figures }) &&
    isQuiet(figures)
  )
    return health === "failing" ? "✕ no responses" : "traffic stopped";
  if (slow?.isStalled) return health === "failing" ? "✕ no responses" : "slow: server stalls";
  const failed = failedText(figures);
  if (health === "failing") return failed ? `✕ ${failed} failed` : "✕ failing";
  if (slow && figures.p95Ms) return `slow: p95 ${msText(figures.p95Ms)}`;
  if (health === "degraded" && figures.refusedRatio)
    // The label has space for only one of the two ratios.
    return `${rateText(figures)} · ${refusedText(figures)} refused`;
  const latency = figures.p95Ms === undefined ? "" : ` · ${msText(figures.p95Ms)}`;
  return `${figuresText(figures)}${latency}`;
};

/** For a layout that reserves no space for labels: the share that fails, or else the rate. */
function shortLabelOf({ health, figures, slow }: EdgeView): string {
  if (health === "ok" || health === "idle") return rateText(figures);
  const sign = health === "failing" ? "✕" : "!";
  const failed = failedText(figures);
  if (failed !== undefined) return `${sign} ${failed}`;
  return slow ? "slow" : figures.refusedRatio ? "refused" : sign;
}

/** In whole percent. Undefined if that is zero, as in an outage that has just begun. */
function failedText({ successRatio = 1 }: Figures): string | undefined {
  const percent = Math.round(100 * (1 - successRatio));
  return percent === 0 ? undefined : `${percent} %`;
}

/**
 * Rate and outcome as text. An open connection only moves bytes, so there is no success ratio until
 * one starts or fails.
 */
export const figuresText = (figures: Figures): string =>
  isQuiet(figures) ? rateText(figures) : `${rateText(figures)} · ${outcomeText(figures)}`;

const tooltipOf = ({ figures, mtls, problem, protocol }: EdgeView): string => {
  const { p50Ms, p95Ms, p99Ms, connections } = figures;
  const lines = [
    problem,
    `${protocol.toUpperCase()}, ${MTLS_LABELS[mtls]}`,
    `${rateText(figures)}, success ${successText(figures)}, refused ${refusedText(figures)}`,
    connections &&
      `connections: ${connections.opened} opened, ${connections.failed} failed, ${connections.reset} reset`,
    p50Ms === undefined
      ? undefined
      : `p50 ${msText(p50Ms)}, p95 ${msText(p95Ms)}, p99 ${msText(p99Ms)}`,
  ];
  return lines.filter((text) => text !== undefined).join("\n");
};

/** Stroke width in pixels, logarithmic in the rate: ten times the rate adds 1.2 pixels. */
const thickness = ({ figures }: EdgeView): number =>
  Math.min(6, 1.6 + 1.2 * Math.log10(1 + callRate(figures)));

/** The arrowhead at the end of the line. */
function headAt(line: Line): string {
  const end = line.at(-1);
  const before = line.at(-2);
  if (end === undefined || before === undefined) return "";
  const angle = Math.atan2(end.y - before.y, end.x - before.x);
  const corner = (offset: number): string =>
    `${(end.x - 9 * Math.cos(angle + offset)).toFixed(1)},${(end.y - 9 * Math.sin(angle + offset)).toFixed(1)}`;
  return `M${end.x.toFixed(1)},${end.y.toFixed(1)}L${corner(0.45)}L${corner(-0.45)}Z`;
}
