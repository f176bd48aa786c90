// Reads the JUnit report of `bun test`.
import { existsSync, readFileSync } from "node:fs";

export interface TestResult {
  /** "FILE: TEST". */
  readonly name: string;
  readonly outcome: "passed" | "failed" | "skipped";
}

/** Undefined: the process ended before it wrote the report. */
export const readReport = (path: string): TestResult[] | undefined =>
  existsSync(path) ? resultsIn(Bun.XML.parse(readFileSync(path), { compact: false })) : undefined;

function resultsIn({ name, attributes, children }: Bun.XML.Node): TestResult[] {
  const elements = children.filter((child) => typeof child === "object" && "name" in child);
  if (name !== "testcase") return elements.flatMap(resultsIn);
  const has = (wanted: string): boolean => elements.some((element) => element.name === wanted);
  const outcome = has("skipped") ? "skipped" : "passed";
  return [
    {
      name: `${attributes["file"]}: ${attributes["name"]}`,
      outcome: has("failure") ? "failed" : outcome,
    },
  ];
}
