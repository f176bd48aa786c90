// Generates the names that a host proposes when it joins with a group token, best first. Cloned
// machines share hostnames, and clouds use upper case and long domain names, so the hostname is
// only a starting point.
import { matchesPattern } from "#agent/api/session/join-token.ts";

/** One is nearly always enough. */
const RANDOM_NAMES = 3;

/**
 * `known` lists names that this machine had or requested before. `random` returns a few letters and
 * digits. Every result matches `pattern`.
 */
export function namesFor(
  pattern: string,
  known: readonly (string | undefined)[],
  hostname: string,
  random: () => string,
): readonly string[] {
  const [prefix = "", suffix = ""] = pattern.split("*");
  const whole = hostname.toLowerCase();
  const short = (whole.split(".")[0] ?? "").replace(/[^a-z0-9]+/g, "-").replace(/^-|-$/g, "");
  const fitting = [whole, short].find((name) => matchesPattern(pattern, name));
  const middle = fitting?.slice(prefix.length, fitting.length - suffix.length) ?? short;
  /** Shortens the hostname's part, and then the tail, until the name is valid. */
  const nameWith = (tail: string): string | undefined => {
    for (let length = middle.length; length >= -tail.length; length--) {
      const start = middle.slice(0, Math.max(0, length)).replace(/-+$/, "");
      const parts = [start, tail.slice(Math.max(0, -length))].filter((part) => part !== "");
      const name = prefix + parts.join("-") + suffix;
      if (matchesPattern(pattern, name)) return name;
    }
    return undefined;
  };
  const tails = ["", ...Array.from({ length: RANDOM_NAMES }, random)];
  const names = [...known, ...tails.map(nameWith)];
  return [...new Set(names.flatMap((name) => (name && matchesPattern(pattern, name) ? name : [])))];
}
