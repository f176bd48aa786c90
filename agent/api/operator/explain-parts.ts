// Query parsing and result grouping shared by `meshctl explain` and the dashboard's explain form.
import type { ExplainResult } from "#agent/api/messages/decision.ts";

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
