// Finds connected agents that cannot enforce a change (version skew). The operator can upgrade them
// or force the change.
import { titleOf } from "../../agent/api/resource.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import type { Problem } from "../../agent/base/result.ts";
import type { Hub } from "../push/hub.ts";

const HOSTS_LISTED_MAX = 10;
const FAIL_CLOSED = "they deny more than the resource specifies until they are upgraded";

/**
 * Returns errors. With `isForced` it returns warnings instead, which state how those hosts will
 * behave.
 */
export const versionSkewProblems = (
  documents: readonly ResourceDocument[],
  hub: Hub,
  isForced: boolean,
): Problem[] =>
  documents.flatMap((document) => {
    const kind = `${document.apiVersion}/${document.kind}`;
    const without = hub.hostsThatCannotRun(kind);
    const problem = (path: string, reason: string): Problem => ({
      document: titleOf(document),
      path,
      reason: isForced ? `${reason}: ${FAIL_CLOSED}` : reason,
      severity: isForced ? "warning" : "error",
    });
    return [
      ...(without.length === 0
        ? []
        : [problem("kind", `the agents of ${named(without)} do not support ${kind}`)]),
      ...hub
        .hostsThatCannotEnforce(document)
        .map(([path, hosts]) =>
          problem(path, `cannot be enforced by the agents of ${named(hosts)}`),
        ),
    ];
  });

const named = (hosts: readonly string[]): string => {
  const more = hosts.length - HOSTS_LISTED_MAX;
  return `${hosts.slice(0, HOSTS_LISTED_MAX).join(", ")}${more > 0 ? ` and ${more} more` : ""}`;
};
