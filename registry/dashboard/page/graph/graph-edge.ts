// Draws one edge of the graph: its line, and a label with its figures.

import type { EdgeView, Figures } from "#agent/api/session/edges.ts";
import { setAttribute, setText, svg } from "#registry/dashboard/page/ui/dom.ts";
import {
  hasTraffic,
  isQuiet,
  MTLS_LABELS,
  msText,
  outcomeText,
  rateText,
  refusedText,
  shortened,
  successText,
} from "#registry/dashboard/page/ui/format.ts";
import { lock } from "#registry/dashboard/page/ui/lock.ts";
import { type Line, pathOf } from "./edge-route.ts";
import { type Layout, PILL } from "./layout.ts";

export interface DrawnEdge {
  update(edge: EdgeView): void;
  readonly element: SVGGElement;
  readonly line: SVGGElement;
}

export function drawEdge(edge: EdgeView, layout: Layout): DrawnEdge | undefined {
  const placed = layout.edges.get(edge.id);
  if (placed === undefined) return undefined;
  const path = pathOf(placed.line);
  const stroke = svg("path", { class: "stroke", d: path });
  const title = svg("title");
  const line = svg(
    "g",
    { class: "line" },
    svg("path", { class: "reach", d: path }),
    stroke,
    svg("path", { class: "head", d: headAt(placed.line) }),
  );
  const labelText = svg("text", { x: 12, y: 4, "text-anchor": "middle" });
  const { width, height } = PILL;
  const key = lock();
  key.element.setAttribute("transform", `translate(${-width / 2 + 8} -7)`);
  const element = svg(
    "g",
    { class: "label", transform: `translate(${placed.label.x} ${placed.label.y})` },
    title,
    svg("rect", { x: -width / 2, y: -height / 2, width, height, rx: height / 2 }),
    key.element,
    labelText,
  );
  const update = (now: EdgeView): void => {
    for (const one of [line, element]) setAttribute(one, "data-health", now.health);
    setAttribute(stroke, "stroke-width", thickness(now).toFixed(1));
    key.show(now.mtls);
    setText(labelText, labelOf(now));
    setText(title, tooltipOf(now));
  };
  return { element, line, update };
}

const labelOf = ({ health, figures, problem, slow }: EdgeView): string => {
  if (!hasTraffic({ health, figures })) return "no traffic";
  if (slow?.isStalled) return health === "failing" ? "✕ no responses" : "slow: server stalls";
  if (problem !== undefined && health === "failing")
    return `✕ ${shortened(problem.split(",")[0] ?? "", 20)}`;
  if (slow && figures.p95Ms) return `slow: p95 ${msText(figures.p95Ms)}`;
  if (health === "degraded" && figures.refusedRatio)
    // The label has space for only one of the two ratios.
    return `${rateText(figures)} · ${refusedText(figures)} refused`;
  const latency = figures.p95Ms === undefined ? "" : ` · ${msText(figures.p95Ms)}`;
  return `${figuresText(figures)}${latency}`;
};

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
const thickness = ({ figures }: EdgeView): number => {
  const weight = figures.requestsPerSecond + figures.connectionsPerSecond;
  return Math.min(6, 1.6 + 1.2 * Math.log10(1 + weight));
};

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
