// Formats a UTC time with strftime specifiers and Envoy's fractional-second extensions.

const padded = (value: number, digits = 2): string => `${value}`.padStart(digits, "0");
const DAYS = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];
const MONTHS = "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec".split(" ");

const SPECIFIERS: { readonly [specifier: string]: (at: Date) => string } = {
  "%": () => "%",
  Y: (at) => `${at.getUTCFullYear()}`,
  y: (at) => padded(at.getUTCFullYear() % 100),
  m: (at) => padded(at.getUTCMonth() + 1),
  b: (at) => MONTHS[at.getUTCMonth()] ?? "",
  d: (at) => padded(at.getUTCDate()),
  e: (at) => `${at.getUTCDate()}`.padStart(2),
  a: (at) => DAYS[at.getUTCDay()] ?? "",
  H: (at) => padded(at.getUTCHours()),
  M: (at) => padded(at.getUTCMinutes()),
  S: (at) => padded(at.getUTCSeconds()),
  s: (at) => `${Math.floor(at.getTime() / 1_000)}`,
  F: (at) => at.toISOString().slice(0, 10),
  T: (at) => at.toISOString().slice(11, 19),
  Z: () => "UTC",
  z: () => "+0000",
};
/**
 * `%3f`: fractional digits of a second. `%E3S`: seconds with fractional digits. At most nine
 * digits.
 */
const SPECIFIER = /%(?:E([1-9])S|([1-9])?f|(.))/gs;
const DIGITS_MAX = 9;

const fraction = (at: Date, digits: number): string =>
  padded(at.getUTCMilliseconds(), 3).padEnd(DIGITS_MAX, "0").slice(0, digits);

export const formatTime = (format: string, at: Date): string =>
  format.replace(SPECIFIER, (_, seconds?: string, digits?: string, specifier?: string) => {
    if (specifier !== undefined) return SPECIFIERS[specifier]?.(at) ?? "";
    if (seconds === undefined) return fraction(at, Number(digits ?? DIGITS_MAX));
    return `${padded(at.getUTCSeconds())}.${fraction(at, Number(seconds))}`;
  });

/** Returns the first unsupported specifier, or undefined if the format is valid. */
export const unknownTimeSpecifier = (format: string): string | undefined =>
  [...format.matchAll(SPECIFIER)].find(
    ([, , , specifier]) => specifier !== undefined && !(specifier in SPECIFIERS),
  )?.[0] ?? /%$/.exec(format.replace(SPECIFIER, ""))?.[0];
