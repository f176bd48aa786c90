// Shortens lists in messages.

/** ` and 3 more`, or with a noun ` and 3 more hosts`. Empty unless `count` is positive. */
export const andMore = (count: number, noun?: string): string =>
  count > 0 ? ` and ${count} more${noun === undefined ? "" : ` ${noun}`}` : "";

/** The first `max` items, such as `a, b and 3 more`. */
export const formatList = (items: readonly string[], max: number, noun?: string): string =>
  items.slice(0, max).join(", ") + andMore(items.length - max, noun);
