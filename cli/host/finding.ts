// A finding of `meshctl check`: one sentence about one thing, with a remedy unless it is ok.

export const GROUPS = [
  "host",
  "kernel",
  "conntrack",
  "agent",
  "ports",
  "server",
  "clock",
  "trust",
  "names",
  "gossip",
  "networks",
  "redirect",
  "leftovers",
  "workloads",
  "cluster",
] as const;
export type Group = (typeof GROUPS)[number];

/** `warning`: it works but is at risk, or could not be checked. `error`: it does not work. */
export type Level = "ok" | "warning" | "error";

export interface Finding {
  readonly group: Group;
  /** A stable id for programs, such as `table-full`. */
  readonly check: string;
  readonly level: Level;
  readonly message: string;
  /** The remedy, as a command to paste where possible. Always present unless `level` is `ok`. */
  readonly hint?: string;
}

/** Why something could not be checked. */
export interface NotChecked {
  readonly why: string;
  readonly hint: string;
}

export interface FindingFactory {
  ok(check: string, message: string): Finding;
  warning(check: string, message: string, hint: string): Finding;
  error(check: string, message: string, hint: string): Finding;
  unseen(check: string, subject: string, unseen: NotChecked): Finding;
}

export const findingsFor = (group: Group): FindingFactory => ({
  ok: (check, message) => ({ group, check, level: "ok", message }),
  warning: (check, message, hint) => ({ group, check, level: "warning", message, hint }),
  error: (check, message, hint) => ({ group, check, level: "error", message, hint }),
  unseen: (check, subject, { why, hint }) => ({
    group,
    check,
    level: "warning",
    message: `${subject} could not be checked: ${why}`,
    hint,
  }),
});

export const AS_ROOT: NotChecked = { why: "it needs root", hint: "sudo meshctl check" };

export type Counts = Readonly<Record<Level, number>>;
export function countsOf(findings: readonly Finding[]): Counts {
  const counts = { ok: 0, warning: 0, error: 0 };
  for (const { level } of findings) counts[level]++;
  return counts;
}
