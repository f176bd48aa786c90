// The figures of a service, an edge or an endpoint: as a list, and as columns of a table.
import type { Figures } from "#agent/api/session/edges.ts";
import { h } from "./dom.ts";
import {
  bytesText,
  callRate,
  isQuiet,
  msText,
  rateText,
  refusedText,
  successText,
} from "./format.ts";
import type { Column } from "./table.ts";

/** The items of a `dl`. */
export function figureItems(figures: Figures): HTMLElement[] {
  const { requestsPerSecond, p50Ms, p95Ms, p99Ms, connections } = figures;
  const pairs: [string, string][] = [
    ["Rate", isQuiet(figures) && connections === undefined ? "–" : rateText(figures)],
    ["Success", successText(figures)],
    ["Refused", refusedText(figures)],
  ];
  if (p50Ms !== undefined || figures.sentBytesPerSecond === 0)
    pairs.push(["p50", msText(p50Ms)], ["p95", msText(p95Ms)], ["p99", msText(p99Ms)]);
  if (connections !== undefined)
    pairs.push(
      ["Opened", `${connections.opened}`],
      ["Failed", `${connections.failed}`],
      ["Reset", `${connections.reset}`],
    );
  if (requestsPerSecond === 0 && figures.sentBytesPerSecond > 0)
    pairs.push(
      ["Out", `${bytesText(figures.sentBytesPerSecond)}/s`],
      ["In", `${bytesText(figures.receivedBytesPerSecond)}/s`],
    );
  return pairs.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value)));
}

const COLUMNS = {
  Rate: [callRate, rateText],
  Success: [(one) => one.successRatio, successText],
  Refused: [(one) => one.refusedRatio, refusedText],
  p50: [(one) => one.p50Ms, ({ p50Ms }) => msText(p50Ms)],
  p95: [(one) => one.p95Ms, ({ p95Ms }) => msText(p95Ms)],
  p99: [(one) => one.p99Ms, ({ p99Ms }) => msText(p99Ms)],
} satisfies Record<string, [(one: Figures) => number | undefined, (one: Figures) => string]>;

/** `figuresOf` returns undefined for a row without traffic. */
export const figureColumns = <T>(
  titles: readonly (keyof typeof COLUMNS)[],
  figuresOf: (row: T) => Figures | undefined,
): Column<T>[] =>
  titles.map((title) => {
    const [value, text] = COLUMNS[title];
    return {
      title,
      cell: (row) => {
        const figures = figuresOf(row);
        return figures === undefined ? "–" : text(figures);
      },
      sortBy: (row) => {
        const figures = figuresOf(row);
        return (figures && value(figures)) ?? -1;
      },
      isNumeric: true,
    };
  });
