// The figures of `npm run bench:control`, their table, and their section of docs/development/control-plane-benchmarks.md.
import { markdownTable } from "#test/bench/table.ts";

/** Lower is better. `must` and `goal` bound `now`. */
export interface Figure {
  readonly name: string;
  readonly measure: string;
  readonly now: number | undefined;
  readonly before?: number | undefined;
  readonly must?: number;
  readonly goal?: number;
}

export const SECTION_TITLE = "## The control plane";

function verdict({ now, must, goal }: Figure): string {
  if (must === undefined || now === undefined || Number.isNaN(now)) return "";
  if (now > must) return "**missed**";
  return goal !== undefined && now <= goal ? "held, goal too" : "held";
}

export function figureTable(figures: readonly Figure[]): string {
  const cells = figures.map((figure) => {
    const { name, measure, now, before, must, goal } = figure;
    const ratio = now && before ? fraction(now / before) : "";
    return [
      name,
      measure,
      shown(before),
      shown(now),
      ratio,
      shown(must),
      shown(goal),
      verdict(figure),
    ];
  });
  return markdownTable(
    ["case", "measure", "before", "now", "ratio", "must", "goal", "result"],
    cells,
  );
}

const shown = (value: number | undefined): string =>
  value === undefined ? "" : `${value < 100 ? Number(value.toPrecision(3)) : Math.round(value)}`;

const fraction = (value: number | undefined): string =>
  value === undefined || value >= 0.5 ? shown(value) : `1/${shown(1 / value)}`;

/** The control plane's section, which is the last of the page. Empty if the page has none. */
function controlSectionOf(page: string): string {
  const at = page.indexOf(`\n${SECTION_TITLE}\n`);
  return at < 0 ? "" : page.slice(at);
}

/** Replaces the part of one case, so that separate runs add up. `titles`: those of all cases, in the page's order. */
export function withCase(
  page: string,
  { intro, titles }: { readonly intro: string; readonly titles: readonly string[] },
  title: string,
  text: string,
): string {
  const section = controlSectionOf(page);
  const before = section.split("\n### ").slice(1);
  const parts = titles.flatMap((one) =>
    one === title ? `${title}\n\n${text}\n` : (before.find((t) => t.startsWith(`${one}\n`)) ?? []),
  );
  const head = `${page.slice(0, page.length - section.length)}\n${SECTION_TITLE}\n\n${intro}\n`;
  return [head, ...parts].join("\n### ");
}
