// Draws one node of the graph as a card: a button with its name, and a line of figures.

import type { NodeView } from "#agent/api/session/edges.ts";
import { setAttribute, setText, svg } from "#registry/dashboard/page/ui/dom.ts";
import {
  counted,
  HEALTH_LABELS,
  hasTraffic,
  nameOf,
  rateText,
  shortened,
  shortenedName,
} from "#registry/dashboard/page/ui/format.ts";
import type { Point } from "./edge-route.ts";
import { figuresText } from "./graph-edge.ts";
import { GROUP } from "./graph-scope.ts";
import { type Layout, NAME_CHARS_MAX } from "./layout.ts";

export interface DrawnNode {
  readonly element: SVGGElement;
  /**
   * The line of figures, a sibling after `element`. It is outside the button, so that voice control
   * finds the button by its name alone.
   */
  readonly sub: SVGTextElement;
  /** `members` is set if the node is a group. */
  update(node: NodeView, isCalling: boolean, members?: readonly NodeView[]): void;
}

export function drawNode(node: NodeView, { x, y }: Point, { card, detail }: Layout): DrawnNode {
  const { width, height } = card;
  const [left, top, baseline] = [x - width / 2, y - height / 2, detail === "names" ? 16.5 : 21];
  const sub = svg("text", { class: "sub", x: left + 14, y: top + 39, "aria-hidden": "true" });
  const sign = svg("text", { class: "sign", x: width - 8, y: baseline, "text-anchor": "end" });
  const title = svg("title");
  const box = { width, height, rx: detail === "names" ? 6 : 10 };
  const element = svg(
    "g",
    { transform: `translate(${left} ${top})`, tabindex: -1, role: "button" },
    title,
    node.id.startsWith(GROUP) ? svg("rect", { class: "pile", x: 3, y: 3, ...box }) : undefined,
    svg("rect", { class: "card", ...box }),
    svg("rect", { class: "stripe", y: height / 5, width: 4, height: 0.6 * height, rx: 2 }),
    svg("text", { class: "name", x: 14, y: baseline }, shortenedName(nameOf(node), NAME_CHARS_MAX)),
    sign,
  );
  const update: DrawnNode["update"] = (now, isCalling, members) => {
    const figures = members ? groupLine(now, members) : figuresLine(now, isCalling);
    setAttribute(element, "data-health", now.health);
    setAttribute(element, "data-kind", now.kind);
    setText(sub, shortened(figures, FIGURES_CHARS_MAX));
    setText(sign, SIGNS[now.health]);
    setAttribute(element, "aria-label", `${nameOf(now)}: ${HEALTH_LABELS[now.health]}, ${figures}`);
    setText(title, `${now.name}${now.namespace === "" ? "" : `.${now.namespace}`}\n${figures}`);
  };
  return { element, sub, update };
}

const FIGURES_CHARS_MAX = 24;
const SIGNS = { ok: "", degraded: "!", failing: "✕", idle: "" } as const;

const groupLine = ({ figures, health }: NodeView, members: readonly NodeView[]): string => {
  const size = counted(members.length, members[0]?.kind === "host" ? "host" : "service");
  return health === "idle" ? size : `${size} · ${rateText(figures)}`;
};

const figuresLine = (node: NodeView, isCalling: boolean): string => {
  const { figures, health } = node;
  if (!hasTraffic(node))
    return node.kind === "host" || node.kind === "external"
      ? KIND_WORDS[node.kind]
      : isCalling
        ? "only calls others"
        : "no traffic";
  // The card has space for only one of the two ratios.
  const hidden = health === "failing" ? { refusedRatio: 0 } : { successRatio: undefined };
  return figuresText(figures.refusedRatio ? { ...figures, ...hidden } : figures);
};
const KIND_WORDS = { host: "outside any workload", external: "outside the mesh" } as const;
