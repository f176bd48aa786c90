// Ranges of port numbers.

/** First and last port, both included. */
export type PortRange = readonly [first: number, last: number];

export const isInRanges = (ranges: readonly PortRange[], port: number): boolean =>
  ranges.some(([first, last]) => port >= first && port <= last);

/** The ports of `ranges` that are in none of `holes`. */
export const subtractRanges = (
  ranges: readonly PortRange[],
  holes: readonly PortRange[],
): readonly PortRange[] =>
  holes.reduce(
    (left, [from, to]) =>
      left
        .flatMap(([first, last]): PortRange[] => [
          [first, Math.min(last, from - 1)],
          [Math.max(first, to + 1), last],
        ])
        .filter(([first, last]) => first <= last),
    ranges,
  );
