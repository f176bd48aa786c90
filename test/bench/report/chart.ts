// Draws cost ratios as an SVG bar chart. The scale is logarithmic, so that half and double the cost
// have bars of the same length. The chart has its own background, for light and dark pages.

export interface Bar {
  readonly label: string;
  readonly ratio: number;
}

const WIDTH = 800;
const TOP = 78;
const ROW = 27;
/** The position of ratio 1, and the length of the longest possible bar. */
const AXIS = 545;
const REACH = 195;

const STYLE = `
text { font: 14px system-ui, sans-serif; fill: #1f2328 } .title { font-size: 17px; font-weight: 600 }
.page { fill: #fff } line { stroke: #d1d9e0 } .axis { stroke: #818b98 } .less { fill: #0969da } .more { fill: #bc4c00 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .page { fill: #0d1117 } line { stroke: #30363d } .less { fill: #4493f8 } .more { fill: #f0883e }
}`;

const text = (x: number, y: number, anchor: string, content: string, style = ""): string =>
  `<text x="${x}" y="${y}" text-anchor="${anchor}" class="${style}">${content}</text>`;

/** The title and the labels must contain no markup. */
export function chart(title: string, bars: readonly Bar[]): string {
  const doublings = Math.ceil(Math.max(1, ...bars.map(({ ratio }) => Math.abs(Math.log2(ratio)))));
  const xOf = (ratio: number): number => Math.round(AXIS + (REACH * Math.log2(ratio)) / doublings);
  const bottom = TOP + ROW * bars.length;
  const ticks = Array.from({ length: 2 * doublings + 1 }, (_, i) => {
    const ratio = 2 ** (i - doublings);
    const x = xOf(ratio);
    const line = `<line x1="${x}" x2="${x}" y1="${ratio === 1 ? TOP - 4 : bottom}" y2="${bottom + 6}" class="axis"/>`;
    return line + text(x, bottom + 22, "middle", ratio < 1 ? `1/${1 / ratio}` : `${ratio}`);
  });
  const rows = bars.map(({ label, ratio }, i) => {
    const [x, y, isLess] = [xOf(ratio), TOP + ROW * i, ratio <= 1];
    return [
      `<line x1="20" x2="${WIDTH - 20}" y1="${y + ROW}" y2="${y + ROW}"/>`,
      text(20, y + 19, "start", label),
      `<rect x="${Math.min(x, AXIS)}" y="${y + 5}" width="${Math.abs(x - AXIS)}" height="17" class="${isLess ? "less" : "more"}"/>`,
      text(x + (isLess ? -6 : 6), y + 19, isLess ? "end" : "start", ratio.toFixed(2)),
    ].join("");
  });
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" width="${WIDTH}" viewBox="0 0 ${WIDTH} ${bottom + 38}" role="img">`,
    `<title>${title}</title><style>${STYLE}</style>`,
    '<rect width="100%" height="100%" rx="8" class="page"/>',
    text(20, 32, "start", title, "title"),
    text(AXIS - 10, TOP - 12, "end", "Ironmesh costs less", "less"),
    text(AXIS + 10, TOP - 12, "start", "Ironmesh costs more", "more"),
    ...rows,
    ...ticks,
    "</svg>\n",
  ].join("\n");
}
