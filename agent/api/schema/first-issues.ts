// Runs a schema like safeParse(), but words only the first issues. Wording is most of the cost of
// invalid input, and a body of one megabyte can have a million issues.
import * as z from "zod";

export interface Checked<T> {
  /** Valid only if there are no issues. */
  readonly value: T;
  readonly issues: readonly z.core.$ZodIssue[];
  /** The number of further issues. */
  readonly unlisted: number;
}

export function parseWithFirstIssues<T>(
  schema: z.ZodType<T>,
  input: unknown,
  issuesMax: number,
  options: z.core.ParseContextInternal = {},
): Checked<T> {
  const context = { ...options, async: false };
  const payload = schema._zod.run({ value: input, issues: [] }, context) as z.core.ParsePayload<T>;
  const first = payload.issues.slice(0, issuesMax);
  return {
    value: payload.value,
    issues: first.map((issue) => z.core.util.finalizeIssue(issue, context, z.config())),
    unlisted: payload.issues.length - first.length,
  };
}

/** One line with the worded issues, and the count of the rest. */
export const issuesText = (
  { issues, unlisted }: Checked<unknown>,
  textOf: (issue: z.core.$ZodIssue) => string,
): string => [...issues.map(textOf), ...(unlisted > 0 ? [`and ${unlisted} more`] : [])].join("; ");
