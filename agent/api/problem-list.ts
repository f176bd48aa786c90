// Collects the problems of a validation up to a limit, and counts the rest.
import type { Problem } from "#agent/base/result.ts";
import { PROBLEMS_MAX } from "./input-limits.ts";

/** A problem may quote its input, and one name or key can be a megabyte long. */
const TEXT_CHARS_MAX = 2_000;

export class ProblemList {
  readonly #listed: Problem[] = [];
  readonly #counts = { error: 0, warning: 0 };
  #unchecked = 0;

  /** `unlisted` counts further errors, which the caller has not put into words. */
  add(problems: readonly Problem[], unlisted = 0): void {
    for (const problem of problems) {
      const { severity, path, reason, document } = problem;
      if (this.#counts[severity]++ >= PROBLEMS_MAX) continue;
      const title = document !== undefined && { document: clip(document) };
      this.#listed.push({ ...problem, ...title, path: clip(path), reason: clip(reason) });
    }
    this.#counts.error += unlisted;
  }

  /** Call it before checking further documents. True once the list is full, and then it counts them. */
  skips(documents: number): boolean {
    if (this.#counts.error >= PROBLEMS_MAX) this.#unchecked += documents;
    return this.#unchecked > 0;
  }

  /** Beyond the limit, a last warning has the count of the rest. */
  get list(): readonly Problem[] {
    const rest = Object.entries({
      "errors not listed": this.#counts.error - PROBLEMS_MAX,
      "warnings not listed": this.#counts.warning - PROBLEMS_MAX,
      "documents not checked": this.#unchecked,
    }).flatMap(([name, count]) => (count > 0 ? `${name}: ${count}` : []));
    if (rest.length === 0) return this.#listed;
    const reason = `the list ends at ${PROBLEMS_MAX} errors or warnings; ${rest.join(", ")}`;
    return [...this.#listed, { path: "", reason, severity: "warning" }];
  }
}

export const clip = (text: string): string =>
  text.length > TEXT_CHARS_MAX ? `${text.slice(0, TEXT_CHARS_MAX)}...` : text;
