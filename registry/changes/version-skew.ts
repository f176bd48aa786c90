// Finds connected agents that cannot enforce a change (version skew). The operator can upgrade them
// or force the change.
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import type { Hub } from "#registry/push/hub.ts";
import { hostListText, type RemoteCapabilities } from "#registry/push/mesh-sessions.ts";

const FAIL_CLOSED = "they deny more than the resource specifies until they are upgraded";
const UNCHECKED =
  "Its agents were not checked: one that cannot enforce this change denies more traffic";

/**
 * Returns errors. With `isForced` it returns warnings instead, which state how those hosts will
 * behave. A server that did not respond causes only a warning, so that changes work in a failover.
 */
export function versionSkewProblems(
  documents: readonly ResourceDocument[],
  { hub, remote }: { readonly hub: Hub; readonly remote: RemoteCapabilities | undefined },
  isForced: boolean,
): Problem[] {
  const named = (hosts: readonly string[]): string => hostListText([...new Set(hosts)].sort());
  const problems = documents.flatMap((document) => {
    const kind = `${document.apiVersion}/${document.kind}`;
    const without = [
      ...hub.hostsThatCannotRun(kind),
      ...(remote?.capabilities.without(kind) ?? []),
    ];
    const unable = Map.groupBy(
      [...hub.hostsThatCannotEnforce(document), ...(remote?.capabilities.unableTo(document) ?? [])],
      ([path]) => path,
    );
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
      ...[...unable].map(([path, found]) => {
        const hosts = named(found.flatMap(([, some]) => some));
        return problem(path, `cannot be enforced by the agents of ${hosts}`);
      }),
    ];
  });
  for (const sentence of documents.length === 0 ? [] : (remote?.missing ?? []))
    problems.push({ path: "", reason: `${sentence} ${UNCHECKED}`, severity: "warning" });
  return problems;
}
