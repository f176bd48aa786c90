// The first step of an apply: validates each document by itself, without the mesh's state.

import { DOCUMENTS_MAX } from "#agent/api/input-limits.ts";
import { ProblemList } from "#agent/api/problem-list.ts";
import { refOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { checkRemembered } from "./valid-documents.ts";
import { TOO_MUCH_WORK, type WorkLimit } from "./work-limit.ts";

const TIME_SLICE_MS = 20;

/**
 * Validates documents against their schemas. Skipped Kubernetes kinds produce warnings; any other
 * problem is an error that rejects the whole apply. It yields to the event loop between documents.
 */
export async function checkDocuments(
  values: readonly unknown[],
  workLimit?: WorkLimit,
): Promise<{
  readonly documents: readonly ResourceDocument[];
  readonly problems: readonly Problem[];
}> {
  const problems = new ProblemList();
  const documents = new Map<string, ResourceDocument>();
  if (values.length > DOCUMENTS_MAX) {
    const reason = `${values.length} documents at once; at most ${DOCUMENTS_MAX}`;
    return { documents: [], problems: [{ path: "", reason, severity: "error" }] };
  }
  const yieldIfDue = timeSlices();
  for (const [i, value] of values.entries()) {
    if (problems.skips(1)) continue;
    await yieldIfDue();
    if (workLimit?.admitsExpressions(value) === false)
      return { documents: [], problems: [TOO_MUCH_WORK] };
    const checked = checkRemembered(value, `document ${i + 1}`);
    problems.add(checked.problems, checked.unlisted);
    if (checked.resource === undefined) continue;
    const ref = refOf(checked.resource);
    if (documents.has(ref)) {
      const document = titleOf(checked.resource);
      const location = `document ${i + 1}`;
      const reason = "appears twice in this apply: keep one";
      problems.add([{ document, location, path: "metadata.name", reason, severity: "error" }]);
    }
    documents.set(ref, checked.resource);
  }
  return { documents: [...documents.values()], problems: problems.list };
}

/** Returns a function that yields to the event loop if it has not done so for TIME_SLICE_MS. */
export function timeSlices(): () => Promise<void> {
  let startMs = performance.now();
  return async () => {
    if (performance.now() - startMs < TIME_SLICE_MS) return;
    await new Promise((resolve) => setImmediate(resolve));
    startMs = performance.now();
  };
}
