// Computes the line of an edge. dagre gives one point per rank, and a straight line between two of
// them can cut through a card. So a line crosses each rank straight, in the gap that dagre
// reserved, and moves sideways only between ranks.

export interface Point {
  readonly x: number;
  readonly y: number;
}

export interface Size {
  readonly width: number;
  readonly height: number;
}

/** A rectangle, by its centre. */
export type Box = Point & Size;

/** Cubic Bézier curves: the start, and then two control points and an end for each curve. */
export type Line = readonly Point[];

/**
 * Length of the straight piece before and after a card. It leaves space for the arrowhead and for a
 * group's stacked cards.
 */
const STRAIGHT = 8;
/** The same before and after a label. A long sideways curve would otherwise graze its neighbour's. */
const LABEL_STRAIGHT = 4;
/** Minimum distance between a line and the corners of its own cards. */
const CORNER = 10;
/** Distance between the two ends of a self-loop. */
const LOOP_WIDTH = 24;

/**
 * Routes edges for a top-to-bottom layout. A left-to-right layout is transposed first, and the
 * result is transposed back.
 */
export class EdgeRoutes {
  readonly #transposed: (point: Point) => Point;
  /** Half of a card's size. */
  readonly #half: Point;
  /** Half of a rank's height, by its centre. A rank without cards and labels has no entry. */
  readonly #ranks = new Map<number, number>();

  /** `centres` covers all cards, and all labels that have their own space. */
  constructor(
    rankdir: "LR" | "TB",
    cards: Size & { readonly centres: readonly Point[] },
    labels: Size & { readonly centres: readonly Point[] },
  ) {
    const transposed = (point: Point): Point =>
      rankdir === "TB" ? point : { x: point.y, y: point.x };
    const halfOf = ({ width, height }: Size): Point => transposed({ x: width / 2, y: height / 2 });
    this.#transposed = transposed;
    this.#half = halfOf(cards);
    for (const { y } of labels.centres.map(transposed))
      this.#ranks.set(y, halfOf(labels).y + LABEL_STRAIGHT);
    for (const { y } of cards.centres.map(transposed)) this.#ranks.set(y, this.#half.y + STRAIGHT);
  }

  /**
   * The line between two cards, given their centres. `through` is dagre's point in each rank
   * between them.
   */
  between(source: Point, through: readonly Point[], destination: Point): Line {
    const [from, to] = [this.#transposed(source), this.#transposed(destination)];
    const way = Math.sign(to.y - from.y);
    const inner = through.map(this.#transposed).flatMap(({ x, y }) => {
      const half = this.#ranks.get(y);
      return half === undefined ? { x, y } : [-half, half].map((by) => ({ x, y: y + way * by }));
    });
    const start = this.#port(from, inner[0] ?? to, way);
    const end = this.#port(to, inner.at(-1) ?? from, -way);
    return smoothed([...start, ...inner, ...end.reverse()]).map(this.#transposed);
  }

  /**
   * A self-loop: out to its label, which dagre puts beside the card, and back. dagre's own points
   * do not touch the card.
   */
  loop(card: Point, label: Point): Line {
    const { x, y } = this.#transposed(card);
    const side = x + this.#half.x;
    // The curve reaches three quarters of the way to its control points.
    const controlX = side + ((this.#transposed(label).x - side) * 4) / 3;
    const [top, bottom] = [y - LOOP_WIDTH / 2, y + LOOP_WIDTH / 2];
    return [
      { x: side, y: top },
      { x: controlX, y: top },
      { x: controlX, y: bottom },
      { x: side, y: bottom },
    ].map(this.#transposed);
  }

  /**
   * The straight piece at a card. Its offset grows with the line's sideways distance, so that a
   * card's lines do not cross there.
   */
  #port(card: Point, next: Point, way: number): Point[] {
    const [aside, reach] = [next.x - card.x, this.#half.x - CORNER];
    const x = card.x + (reach * aside) / (reach + Math.abs(aside));
    return [0, STRAIGHT].map((by) => ({ x, y: card.y + way * (this.#half.y + by) }));
  }
}

/** Each curve stays in the rectangle between its two points (monotone interpolation, Fritsch and Butland 1984). */
function smoothed(points: readonly Point[]): Line {
  const slope = (a?: Point, b?: Point): number => (a && b ? (b.x - a.x) / (b.y - a.y) : 0);
  const slopes = points.map((point, i) => {
    const [before, after] = [slope(points[i - 1], point), slope(point, points[i + 1])];
    return before * after > 0 ? (2 * before * after) / (before + after) : 0;
  });
  return points.flatMap((to, i) => {
    const from = points[i - 1];
    if (from === undefined) return to;
    const step = (to.y - from.y) / 2;
    const y = from.y + step;
    return [
      { x: from.x + step * (slopes[i - 1] ?? 0), y },
      { x: to.x - step * (slopes[i] ?? 0), y },
      to,
    ];
  });
}

/** The point that has half of the line's curves on each side. */
export function middleOf(line: Line): Point {
  const at = (line.length - 1) / 2;
  if (Number.isInteger(at)) return line[at] as Point;
  const [a, b, c, d] = line.slice(at - 1.5, at + 2.5) as [Point, Point, Point, Point];
  return { x: (a.x + 3 * (b.x + c.x) + d.x) / 8, y: (a.y + 3 * (b.y + c.y) + d.y) / 8 };
}

/** For the attribute `d` of an SVG path. */
export function pathOf(line: Line): string {
  const [start, ...curves] = line.map(({ x, y }) => `${x.toFixed(1)},${y.toFixed(1)}`);
  return `M${start}C${curves.join(" ")}`;
}
