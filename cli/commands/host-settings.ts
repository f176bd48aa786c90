// Parses and formats host labels and removal times on the command line.

import type { HostView } from "#agent/api/operator/operator-api.ts";
import { duration } from "#agent/api/options/duration-type.ts";
import { usage } from "#cli/base/failure.ts";
import { parser } from "#cli/client/command-context.ts";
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

/** Whole seconds of `90s`, `15m`, `12h` or `30d`. `flag` names the option in errors. */
export const parseSeconds = (flag: string, text: string, min = "1s", max = "366d"): number =>
  Math.floor(parser(flag, duration(min, max))(text) / 1_000);

export function groupText(group: HostView["group"]): string {
  if (group === undefined) return "-";
  return `${group.name} (${group.rule === undefined ? `token ${group.tokenId}` : `rule ${group.rule}`})`;
}

export const removalText = (afterMs: number | undefined): string =>
  afterMs === undefined ? "never" : shortDuration(afterMs);
