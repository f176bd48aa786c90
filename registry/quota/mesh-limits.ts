// Reads the mesh-wide limits of one config version, and the hosts that may use each.
import { specOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { compileRate, selectsWorkload } from "#agent/policy/compile/workloads/rate-limits.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import type { MeshLimit } from "./quota-server.ts";

export interface DescribedLimit extends MeshLimit {
  readonly rate: string;
  readonly isDryRun: boolean;
}

export function meshLimitsOf(
  index: Pick<MeshIndex, "resources" | "workloads">,
): ReadonlyMap<string, DescribedLimit> {
  const limits = new Map<string, DescribedLimit>();
  for (const document of index.resources) {
    if (document.kind !== "RateLimit") continue;
    const policy = { ...document.metadata, spec: specOf(document, "RateLimit") };
    const specs = (policy.spec.limits ?? []).filter(({ scope }) => scope === "MESH");
    if (specs.length === 0) continue;
    const selected = [...index.workloads].filter((one) =>
      selectsWorkload(policy, one, ROOT_NAMESPACE),
    );
    const hosts = new Set(selected.flatMap((one) => [...one.hosts]));
    for (const spec of specs) {
      const { name, requests, perMs, burst } = compileRate(policy, spec);
      limits.set(name, {
        tokensPerMs: requests / perMs,
        burst,
        hosts,
        isKeyed: spec.by !== undefined,
        rate: `${requests}/${spec.per ?? "1s"}`,
        isDryRun: spec.dryRun === true,
      });
    }
  }
  return limits;
}
