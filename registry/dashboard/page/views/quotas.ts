// The view of mesh-wide rate limits: each consumer's used and remaining tokens.
import type { QuotaRow, QuotasResponse } from "#agent/api/operator/quotas.ts";
import {
  badge,
  dataUrl,
  namedResourceLink,
  remarks,
  twoLines,
} from "#registry/dashboard/page/ui/parts.ts";
import { type Column, Table } from "#registry/dashboard/page/ui/table.ts";
import { loadedView, type ViewKind } from "#registry/dashboard/page/ui/view.ts";

/** Hidden consumers have the same name, so the position identifies a row. */
type Row = QuotaRow & { readonly position: number };

const usedPart = ({ used, remaining }: Row): number => used / (used + remaining);

function healthOf(row: Row): "ok" | "degraded" | "failing" {
  if (row.remaining === 0) return "failing";
  return usedPart(row) >= 0.8 ? "degraded" : "ok";
}

const numeric = (title: string, of: (row: Row) => number): Column<Row> => ({
  title,
  cell: (row) => of(row).toLocaleString("en"),
  sortBy: of,
  isNumeric: true,
});

const COLUMNS: readonly Column<Row>[] = [
  { title: "Consumer", cell: (row) => row.consumer, sortBy: (row) => row.consumer },
  {
    title: "Limit",
    cell: ({ limit, rate, isDryRun }) => {
      const [policy = "", name] = limit.split(":");
      return twoLines(
        namedResourceLink("RateLimit", policy),
        `${name}: ${rate}${isDryRun ? ", dry run" : ""}`,
      );
    },
    sortBy: (row) => row.limit,
  },
  numeric("Used", (row) => row.used),
  numeric("Remaining", (row) => row.remaining),
  numeric("Per second", (row) => row.tokensPerSecond),
  numeric("Denied", (row) => row.denied),
  {
    title: "State",
    cell: (row) =>
      badge(
        row.remaining === 0 ? "exhausted" : `${Math.floor(100 * usedPart(row))} % used`,
        healthOf(row),
      ),
    sortBy: usedPart,
  },
];

export const QUOTAS: ViewKind = {
  path: "quotas",
  title: "Quotas",
  about: "Each consumer's tokens under the mesh-wide rate limits, the most used first.",
  open(closed) {
    const table = new Table<Row>({
      caption: "Quotas",
      columns: COLUMNS,
      keyOf: ({ position }) => String(position),
      textOf: ({ limit, consumer }) => `${limit} ${consumer}`,
      healthOf,
      empty: "No RateLimit has scope: MESH.",
    });
    const show = ({ rows, notes }: QuotasResponse) => [
      table.show(
        rows
          .map((row, position) => ({ ...row, position }))
          .sort((a, b) => usedPart(b) - usedPart(a)),
      ),
      remarks(notes),
    ];
    const view = loadedView({ url: () => dataUrl("quotas"), everyMs: 2_000, show }, closed);
    view.element.classList.add("records");
    return view;
  },
};
