// Warns about a REGISTRY_ONLY that leaves egress open. An agent can reject only the connections that
// are redirected to it, and the default mode redirects only those to declared services.
import { titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { hostListText } from "#registry/push/mesh-sessions.ts";
import type { Candidate } from "./compile-hosts.ts";

interface EgressSpec {
  readonly outboundTrafficPolicy?: { readonly mode?: string };
  readonly workloadSelector?: { readonly labels?: Record<string, string> };
}

/** `openHosts` are the connected hosts whose agents do not redirect all outbound TCP. */
export function openEgressWarnings(
  titles: readonly string[],
  candidate: Candidate,
  openHosts: readonly string[],
): Problem[] {
  if (openHosts.length === 0) return [];
  const applied = new Set(titles);
  return candidate.state.resources.flatMap(({ document }): Problem[] => {
    if (!isRegistryOnly(document) || !applied.has(titleOf(document))) return [];
    const selected = document.kind === "Sidecar" ? selectedHosts(document, candidate) : undefined;
    const hosts = [...new Set(openHosts)].filter((host) => selected?.has(host) ?? true).sort();
    if (hosts.length === 0) return [];
    const reason = `is REGISTRY_ONLY, but undeclared destinations stay reachable from ${hostListText(hosts)}: run their agents with \`--mode all\``;
    const path = "spec.outboundTrafficPolicy";
    return [{ document: titleOf(document), path, reason, severity: "warning" }];
  });
}

function isRegistryOnly({ kind, spec }: ResourceDocument): boolean {
  if (kind !== "MeshConfig" && kind !== "Sidecar") return false;
  const policy = (spec as EgressSpec | undefined)?.outboundTrafficPolicy;
  return policy !== undefined && policy.mode !== "ALLOW_ANY";
}

function selectedHosts({ metadata, spec }: ResourceDocument, { publication }: Candidate) {
  const labels = (spec as EgressSpec).workloadSelector?.labels;
  const isMeshWide = metadata.namespace === ROOT_NAMESPACE && labels === undefined;
  return new Set(
    [...publication.facts.workloads]
      .filter(({ namespace }) => isMeshWide || namespace === metadata.namespace)
      .filter((workload) => labelsMatch(labels ?? {}, workload.labels))
      .flatMap(({ hosts }) => [...hosts]),
  );
}
