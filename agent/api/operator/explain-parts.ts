// Query parsing and result texts shared by `meshctl explain` and the dashboard's explain form.
import type { CallView, ExplainResult, ExplainStep } from "#agent/api/messages/decision.ts";
import { andMore } from "#agent/base/format/list-format.ts";

export type Field = readonly [name: string, value: string];

/** Parses `NAME=VALUE`. Returns undefined if the name is missing. */
export function readHeader(text: string): Field | undefined {
  const at = text.indexOf("=");
  return at < 1 ? undefined : [text.slice(0, at), text.slice(at + 1)];
}

/** Parses `NAME=VALUE` or `[OUTER][INNER]=VALUE`. Returns undefined if the name is missing. */
export function readClaim(text: string): Field | undefined {
  const [, name = "", value = ""] = /^(\[.+\]|[^[\]=]+)=(.*)$/.exec(text) ?? [];
  return name === "" ? undefined : [name.startsWith("[") ? name : `[${name}]`, value];
}

/** Encodes claims as entries of ExplainQuery.headers. A repeated claim becomes a list. */
export function claimFields(claims: readonly Field[]): Field[] {
  return [...Map.groupBy(claims, ([name]) => name)].map(([name, same]) => {
    const values = same.map(([, value]) => value);
    return [`request.auth.claims${name}`, JSON.stringify(values.length === 1 ? values[0] : values)];
  });
}

/** Groups workloads with the same explanation, because the versions of a service mostly have the same policies. */
export function groupedResults(results: readonly ExplainResult[]): ExplainResult[][] {
  const groups = Map.groupBy(results, ({ explanation: { verdict, reason, steps, admit } }) =>
    JSON.stringify([verdict, reason, steps, admit]),
  );
  return [...groups.values()];
}

export function requestText(request: CallView["request"], serverName: string | undefined): string {
  if (request !== undefined) return `${request.method} ${request.path} (${request.host})`;
  return serverName === undefined ? "a connection" : `TLS for ${serverName}`;
}

export function callText(
  { from, to, request }: CallView,
  workloads: readonly string[],
  arrow: string,
): string {
  const caller = from.identity ?? `plaintext from ${from.address ?? "any address"}`;
  const port = to.port === 0 ? "" : ` port ${to.port}`;
  return `${caller} ${arrow} ${workloads.join(", ")}${port}: ${requestText(request, to.serverName)}`;
}

export const VERDICT_HEALTH = { allowed: "ok", denied: "failing", unknown: "degraded" } as const;

export const OUTCOME_LABELS = {
  passes: ["passes", "ok"],
  allows: ["allows it", "ok"],
  denies: ["denies it", "failing"],
  no_match: ["does not match", "idle"],
  counts: ["counts it", "degraded"],
  unknown: ["unknown", "degraded"],
} as const;

export function ruleLines({ rules, rulesOmitted }: ExplainStep): string[] {
  const lines = rules.flatMap(({ path, outcome, clauses }) => {
    if (outcome === "match" && clauses.length === 0) return `${path} matches`;
    return clauses.map(({ path: inner, patterns, omitted, actual }) => {
      const listed = `${patterns.join(", ") || "nothing"}${andMore(omitted)}`;
      return `${path}${inner && `.${inner}`}: the policy lists ${listed}; the call has ${actual}`;
    });
  });
  return rulesOmitted > 0 ? [...lines, `and ${rulesOmitted} more rules`] : lines;
}
