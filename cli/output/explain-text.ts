// Formats the output of `meshctl explain`: the verdict, the evaluation clause by clause, and the
// suggested change.

import type {
  DecisionResponse,
  ExplainResponse,
  ExplainStep,
  Explanation,
} from "#agent/api/messages/decision.ts";
import {
  callText,
  groupedResults,
  OUTCOME_LABELS,
  requestText,
  ruleLines,
  VERDICT_HEALTH,
} from "#agent/api/operator/explain-parts.ts";
import type { PolicyChange } from "#agent/api/session/explain.ts";
import { type Lines, linesOf, paragraphs } from "#cli/base/safe-text.ts";
import { type Colours, shortDuration, yamlText } from "./output.ts";

export async function explainResponseLines(
  { results, notes }: ExplainResponse,
  colours: Colours,
): Promise<string[]> {
  const parts: Lines[] = [];
  for (const alike of groupedResults(results)) {
    const [first, ...others] = alike;
    if (first === undefined) continue;
    const also = others.map(({ explanation }) => explanation.query.to.workload);
    parts.push(await explanationLines(first.explanation, also, colours));
  }
  return paragraphs([...parts, ...notes.map((note) => `note: ${note}`)]);
}

/**
 * Formats a recorded denial: where, when and how often, its cause, and the verdict under the
 * current policies.
 */
export async function decisionLines(
  { host, record, reason, hint, explanation, now }: DecisionResponse,
  nowMs: number,
  colours: Colours,
): Promise<string[]> {
  const { bold, red, green } = colours;
  const { id, firstAtMs, lastAtMs, times, epoch, version } = record;
  const ago = (ms: number): string => `${shortDuration(nowMs - ms)} ago`;
  const often =
    times === 1 ? ago(firstAtMs) : `${times} times, first ${ago(firstAtMs)}, last ${ago(lastAtMs)}`;
  const head = `decision ${id} of host ${host}, ${often}, by version ${epoch}.${version}`;
  const parts: Lines[] = [
    explanation === undefined
      ? [`${bold(red("DENIED"))}  ${recordText(record)}`, reason]
      : // Omit the suggested change if the policies have changed since.
        await explanationLines(
          now === undefined ? explanation : withoutSuggestions(explanation),
          [],
          colours,
        ),
    ...(hint === undefined ? [] : [hint]),
  ];
  if (now?.verdict === "allowed")
    parts.push(`${bold(green("ALLOWED"))} by the current policies: ${now.reason}`);
  else if (now !== undefined)
    parts.push(["by the current policies:", ...(await explanationLines(now, [], colours))]);
  return paragraphs([head, ...parts]);
}

const withoutSuggestions = (explanation: Explanation): Explanation => ({
  ...explanation,
  admit: [],
  notes: [],
});

function recordText({ from, to, request }: DecisionResponse["record"]): string {
  const caller = from.identity ?? (from.address === "" ? "a local process" : from.address);
  const called = to.workload ?? (to.address === "" ? "an unknown destination" : to.address);
  const port = to.port === 0 ? "" : ` port ${to.port}`;
  return `${caller} -> ${called}${port}: ${requestText(request, to.serverName)}`;
}

export async function explanationLines(
  explanation: Explanation,
  also: readonly string[],
  colours: Colours,
): Promise<string[]> {
  const { verdict, reason, query, steps, admit, notes } = explanation;
  const { bold } = colours;
  const word = colours[COLOURS[VERDICT_HEALTH[verdict]]](verdict.toUpperCase());
  const lines = [
    `${bold(word)}  ${callText(query, [query.to.workload, ...also], "->")}`,
    reason,
    "",
  ];
  for (const step of steps) lines.push(...stepLines(step, colours));
  if (admit.length > 0) lines.push("", bold("to admit it:"));
  for (const change of admit) lines.push(...(await changeLines(change, colours)));
  for (const note of notes) lines.push(`note: ${note}`);
  return lines;
}

const COLOURS = { ok: "green", failing: "red", degraded: "yellow", idle: "dim" } as const;

function stepLines(step: ExplainStep, colours: Colours): string[] {
  const title = `${step.kind} ${step.name ?? "(none: the default)"} ${step.setting}`;
  const [text, health] = OUTCOME_LABELS[step.outcome];
  const rules = ruleLines(step).map((line) => `    ${line}`);
  return [`  ${title}: ${colours[COLOURS[health]](text)}`, ...rules];
}

async function changeLines(change: PolicyChange, colours: Colours): Promise<string[]> {
  const { kind, name, edit, path, value, widens } = change;
  const { green, yellow } = colours;
  const yaml = linesOf(await yamlText(edit === "add" ? [value] : value));
  const title = `${kind} ${name}`;
  const head = {
    add: `  in ${title}, at ${path}, add`,
    set: `  in ${title}, at ${path}, write`,
    create: "  apply",
  }[edit];
  return [
    head,
    ...yaml.map((line) => green(`    ${line}`)),
    ...(widens === undefined ? [] : [yellow(`    this admits ${widens}`)]),
  ];
}
