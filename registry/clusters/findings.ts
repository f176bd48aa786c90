// The results of a cluster's checks, and the reader that the checks share.
import type * as z from "zod";
import type { ClusterFinding } from "#agent/api/operator/clusters.ts";

/** A GET of the API server, or a POST of `body`. Rejects with a SourceFailure. */
export type ClusterRequest = <T>(path: string, schema: z.ZodType<T>, body?: object) => Promise<T>;

export const findingsOf = (check: ClusterFinding["check"]) => ({
  ok: (message: string): ClusterFinding => ({ check, level: "ok", message }),
  warning: (message: string, hint: string): ClusterFinding => ({
    check,
    level: "warning",
    message,
    hint,
  }),
  error: (message: string, hint: string): ClusterFinding => ({
    check,
    level: "error",
    message,
    hint,
  }),
});
