// Checks a cluster's token: its permissions, which the API server evaluates, and its expiry.
import * as z from "zod";
import type { ClusterFinding, ClusterPermission } from "#agent/api/operator/clusters.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { formatList } from "#agent/base/format/list-format.ts";

import { type ClusterRequest, findingsOf } from "./findings.ts";

const REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
const PARALLEL_REVIEWS_MAX = 16;
const review = z.object({ status: z.object({ allowed: z.boolean() }) });
const seconds = z.number().min(0).max(1e11);
const claims = z.object({ exp: seconds, iat: seconds });

export async function checkPermissions(
  request: ClusterRequest,
  required: readonly ClusterPermission[],
): Promise<ClusterFinding> {
  const { ok, warning, error } = findingsOf("permissions");
  const isAllowed = async (resourceAttributes: object) =>
    (await request(REVIEWS, review, { spec: { resourceAttributes } })).status.allowed;
  const isExcessive = await isAllowed({ verb: "get", resource: "secrets" });
  const pending = required.flatMap(({ verbs, ...target }) =>
    verbs.map((verb) => ({ ...target, verb })),
  );
  const missing: string[] = [];
  while (pending.length > 0) {
    const batch = pending.splice(0, PARALLEL_REVIEWS_MAX);
    const verdicts = await Promise.all(batch.map(isAllowed));
    for (const { verb, resource, namespace } of batch.filter((_, i) => !verdicts[i]))
      missing.push(`${verb} ${resource}${namespace === undefined ? "" : ` in ${namespace}`}`);
  }
  const hint =
    "add --print-rbac to `meshctl cluster connect`, pipe it to `kubectl apply -f -`, and connect with that account";
  if (missing.length > 0) return error(`the token may not ${formatList(missing, 8)}`, hint);
  return isExcessive
    ? warning("the token may read all Secrets of the cluster, which the mesh does not need", hint)
    : ok("the token has the required permissions");
}

/** Warns in the last fifth of a JWT's lifetime, in which the kubelet also replaces its tokens. */
export function checkExpiry(token: string, nowMs: number): ClusterFinding[] {
  const { ok, warning } = findingsOf("token");
  const payload = Buffer.from(token.split(".")[1] ?? "", "base64url").toString();
  const { data } = claims.safeParse(tryParseJson(payload));
  if (data === undefined) return [];
  const message = `the token is valid until ${new Date(data.exp * 1_000).toISOString()}`;
  return data.exp - nowMs / 1_000 > (data.exp - data.iat) / 5
    ? [ok(message)]
    : [warning(message, "replace it with `meshctl cluster connect NAME --token-file FILE`")];
}
