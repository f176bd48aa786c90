// One service's figures by version, endpoint and route: in full for the traffic view, and the
// versions alone for the graph's side panel.
import type { BreakdownRow, BreakdownView } from "#agent/api/session/breakdown.ts";
import type { Dimension } from "#agent/api/session/edges.ts";
import { h } from "#registry/dashboard/page/ui/dom.ts";
import {
  decimal,
  msText,
  rateText,
  refusedText,
  successText,
} from "#registry/dashboard/page/ui/format.ts";
import { type Column, Table } from "#registry/dashboard/page/ui/table.ts";
import { loadedView } from "#registry/dashboard/page/ui/view.ts";

const REFRESH_MS = 5_000;

export const breakdownUrl = (service: string, windowSeconds: number): string =>
  `/dashboard/views/breakdown?${new URLSearchParams({ service, window: `${windowSeconds}` })}`;

const figure = (
  title: string,
  name: Exclude<keyof BreakdownRow["figures"], "connections">,
  text = (figures: BreakdownRow["figures"]): string => msText(figures[name]),
): Column<BreakdownRow> => ({
  title,
  cell: ({ figures }) => text(figures),
  sortBy: ({ figures }) => figures[name] ?? -1,
  isNumeric: true,
});

const label = (title: string, name: "name" | "host" | "version"): Column<BreakdownRow> => ({
  title,
  cell: (row) => row[name] || "–",
  sortBy: (row) => row[name] ?? "",
});

const FIGURES: readonly Column<BreakdownRow>[] = [
  {
    title: "Share",
    cell: ({ share }) => `${decimal(100 * share)} %`,
    sortBy: ({ share }) => share,
    isNumeric: true,
  },
  figure("Rate", "requestsPerSecond", (figures) =>
    figures.requestsPerSecond > 0 || figures.connections?.responsesPerSecond
      ? rateText(figures)
      : `${decimal(figures.connectionsPerSecond)} conn/s`,
  ),
  figure("Success", "successRatio", successText),
  figure("Refused", "refusedRatio", refusedText),
  figure("p50", "p50Ms"),
  figure("p95", "p95Ms"),
  figure("p99", "p99Ms"),
];

/** Shows the service of the URL parameter `service`, and nothing without one. */
export function breakdownTables(closed: AbortSignal): ReturnType<typeof loadedView> {
  const sections = [
    section("version", "Version"),
    section("endpoint", "Endpoint", label("Host", "host"), label("Version", "version")),
    section("route", "Route"),
  ];
  const url = (params: URLSearchParams): string | undefined => {
    const service = params.get("service");
    return service ? breakdownUrl(service, 60) : undefined;
  };
  const show = ({ rows, missing }: BreakdownView) => [
    ...sections.flatMap((showRows) => showRows(rows)),
    ...missing.map((text) => h("p", { class: "caution" }, text)),
  ];
  return loadedView({ url, show, everyMs: REFRESH_MS }, closed);
}

function section(by: Dimension, title: string, ...details: Column<BreakdownRow>[]) {
  const heading = h("h2", {}, `${title}s in the last minute`);
  const table = new Table<BreakdownRow>({
    caption: `${title}s`,
    columns: [label(title, "name"), ...details, ...FIGURES],
    keyOf: ({ name }) => name,
    healthOf: ({ health }) => health,
    empty: `No client's agent has reported traffic by ${by}.`,
    prefix: `${by}-`,
  });
  return (rows: readonly BreakdownRow[]) => [
    heading,
    table.show(rows.filter((row) => row.by === by)),
  ];
}

/** Empty unless several versions have traffic. */
export function versionSummary({ rows }: BreakdownView): HTMLElement[] {
  const versions = rows.filter(({ by }) => by === "version");
  if (versions.length < 2) return [];
  const columns = [
    label("Version", "name"),
    ...FIGURES.filter(({ title }) => ["Share", "Rate", "Success", "p95"].includes(title)),
  ];
  const head = h("tr", {}, ...columns.map(({ title }) => h("th", { scope: "col" }, title)));
  const body = versions.map((row) =>
    h("tr", {}, ...columns.map(({ cell }) => h("td", {}, cell(row)))),
  );
  return [
    h("h3", {}, "Versions"),
    h("table", { class: "versions" }, h("thead", {}, head), h("tbody", {}, ...body)),
  ];
}
