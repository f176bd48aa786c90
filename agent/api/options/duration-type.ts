// The value of an option that takes a duration.
import { parseDuration } from "#agent/api/schema/duration.ts";
import type { ValueType } from "./option-table.ts";

/** Go's form, or whole days. The value is in milliseconds. The default `max` suits a timer. */
export const duration = (min = "0s", max = "24d"): ValueType<number> => ({
  expected: `a duration from ${min} to ${max}`,
  parse: (text) => (toMs(text) >= toMs(min) && toMs(text) <= toMs(max) ? toMs(text) : undefined),
});

function toMs(text: string): number {
  const parsed = parseDuration(
    text.replace(/^([0-9]+)d$/, (_, days) => `${24 * days}h`),
    Infinity,
  );
  return parsed.ok ? parsed.value : Number.NaN;
}
