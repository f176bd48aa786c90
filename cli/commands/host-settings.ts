// Parses and formats host labels and removal times on the command line.
import { parseDuration } from "#agent/api/schema/duration.ts";
import { usage } from "#cli/base/failure.ts";
import { shortDuration } from "#cli/output/output.ts";

export type Labels = { readonly [name: string]: string };

/** For an option that may be repeated. The server validates names and values. */
export function addLabel(text: string, before: Labels = {}): Labels {
  const [, name, value = ""] = /^([^=]+)=(.*)$/.exec(text) ?? [];
  if (name === undefined)
    throw usage(`${JSON.stringify(text)} is not a valid label`, "write NAME=VALUE");
  if (Object.hasOwn(before, name)) throw usage(`label ${JSON.stringify(name)} is given twice`);
  return { ...before, [name]: value };
}

/** Whole seconds of `90s`, `15m`, `12h` or `30d`, at least 1. `option` names the option in errors. */
export function parseSeconds(option: string, text: string): number {
  const [, days] = /^(\d{1,4})d$/.exec(text) ?? [];
  const parsed = days === undefined ? parseDuration(text) : undefined;
  if (parsed?.ok === false) throw usage(`${option} ${parsed.error}`, "days are written 90d");
  const seconds = parsed === undefined ? Number(days) * 86_400 : Math.floor(parsed.value / 1000);
  if (seconds < 1) throw usage(`${option} must be at least 1s`);
  return seconds;
}

export const removalText = (afterMs: number | undefined): string =>
  afterMs === undefined ? "never" : shortDuration(afterMs);
