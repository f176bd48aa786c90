// Parses durations in protobuf JSON form ("1.5s") and in Go form ("250ms", "1h30m") to
// milliseconds.
import { err, ok, type Result } from "#agent/base/result.ts";

const UNIT_MS: Readonly<Record<string, number>> = {
  ns: 1e-6,
  us: 1e-3,
  µs: 1e-3,
  ms: 1,
  s: 1000,
  m: 60_000,
  h: 3_600_000,
};
const DAY_MS = 86_400_000;
const WHOLE = /^(?:[0-9]+(?:\.[0-9]*)?(?:ns|us|µs|ms|s|m|h))+$/;
const PART = /([0-9]+(?:\.[0-9]*)?)(ns|us|µs|ms|s|m|h)/g;

/** The longest delay that a timer supports: about 24 days. */
export const DURATION_MAX_MS = 2 ** 31 - 1;

/**
 * Returns whole milliseconds, rounded. Accepts Go's duration syntax without a sign, as Kubernetes
 * does for Istio's fields.
 */
export function parseDuration(text: string, maxMs = DURATION_MAX_MS): Result<number, string> {
  if (text === "0") return ok(0);
  if (text.length > 64 || !WHOLE.test(text))
    return err('must be a duration such as "1.5s", "250ms" or "1h30m"');
  const ms = sumMs(text);
  if (!(ms <= maxMs))
    return err(`must be a duration of at most ${Math.floor(maxMs / DAY_MS)} days`);
  return ok(Math.round(ms));
}

function sumMs(text: string): number {
  let ms = 0;
  for (const [, count = "", unit = ""] of text.matchAll(PART))
    ms += Number(count) * (UNIT_MS[unit] ?? Number.NaN);
  return ms;
}

/** True if parseDuration() rounds this valid duration by a microsecond or more. */
export const isRounded = (text: string): boolean => Math.round(sumMs(text) * 1_000) % 1_000 !== 0;

/** For a field that parseResource has validated. Throws on invalid text, which would be a bug. */
export function durationMs(text: string): number {
  const parsed = parseDuration(text);
  if (!parsed.ok) throw new Error(`duration was not validated: ${parsed.error}`);
  return parsed.value;
}

/** The period of a rate limit in milliseconds: a duration or whole days ("30d"), up to 31 days. */
export function parsePeriod(text: string): Result<number, string> {
  const hours = text.replace(/^([0-9]{1,9})d$/, (_, days) => `${24 * Number(days)}h`);
  const parsed = parseDuration(hours, 31 * DAY_MS);
  return parsed.ok && parsed.value < 1 ? err("must be at least 1ms") : parsed;
}

/** An absent or invalid duration yields `fallback`. The schemas report invalid ones. */
export function milliseconds<D extends number | undefined>(
  text: string | undefined,
  fallback: D,
): number | D {
  if (text === undefined) return fallback;
  const parsed = parseDuration(text);
  return parsed.ok ? parsed.value : fallback;
}
