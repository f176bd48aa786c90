// Reads the last hour of the traffic graph, because a few seconds of stages show neither the callers
// of the changed traffic nor its rare slow calls. Pure.

import type { ChangedSettings, PredictedEffect } from "#agent/api/operator/prediction.ts";
import { isBreaking } from "#agent/api/operator/prediction.ts";
import { LATENCY_BOUNDS } from "#agent/api/session/edges.ts";
import type { ChangeScope } from "#agent/api/staging/stage-report.ts";
import type { MeshIndex, WorkloadFacts } from "#registry/model/mesh-index.ts";
import { countFrom, FIELDS, type SummedEdge, type Window } from "#registry/traffic/edge-record.ts";

export interface RecentTraffic {
  readonly records: readonly SummedEdge[];
  readonly window: Window;
}

interface Change {
  readonly scope: ChangeScope;
  readonly checked: readonly ChangedSettings[];
  readonly effects: readonly PredictedEffect[];
}

/**
 * The workloads that call the changed traffic's services, and their callers in turn, nearest first. A
 * wrong database looks healthy to the mesh, and only the responses of its clients show the harm.
 * It omits those whose calls the operator has agreed to break.
 */
export function findCallers(
  { scope, checked, effects }: Change,
  { records }: Pick<RecentTraffic, "records">,
  facts: MeshIndex,
): WorkloadFacts[] {
  const edges = Map.groupBy(records, (record) => record.facts.service);
  const clientsOf = (service: string) =>
    (edges.get(service) ?? []).flatMap((edge) => facts.workloadsOf(edge.facts.source.identity));
  const withCallers = (first: readonly WorkloadFacts[]): Set<WorkloadFacts> => {
    const [found, called] = [new Set(first), new Set<string>()];
    // A Set's iterator also visits the items that the loop adds.
    for (const workload of found)
      for (const service of facts.servicesOf(workload).filter((name) => !called.has(name))) {
        called.add(service);
        for (const client of clientsOf(service)) found.add(client);
      }
    return found;
  };
  // The graph lags by some seconds, and the call records do not.
  const recorded = checked
    .flatMap((settings) => settings.edges)
    .flatMap(({ workload = "", caller = "", reporter }) =>
      reporter === "source" ? (facts.workloadNamed(workload) ?? []) : facts.workloadsOf(caller),
    );
  const broken = effects.filter(isBreaking).flatMap(({ caller }) => facts.workloadsOf(caller));
  const direct = [...scope.services, ...scope.backed].flatMap(clientsOf);
  return [...withCallers([...recorded, ...direct]).difference(withCallers(broken))].filter(
    (workload) => !workload.isGateway && facts.servicesOf(workload).length > 0,
  );
}

/** Why the stages cannot verify a shorter timeout, if so. The graph does not tell routes apart. */
export function findSlowerCalls(
  { bounds: { timeoutMs } = {}, edges }: ChangedSettings,
  { records, window }: RecentTraffic,
): string | undefined {
  if (timeoutMs === undefined) return undefined;
  const sum = new Float64Array(FIELDS);
  for (const record of records) {
    const { reporter, protocol, service, source } = record.facts;
    const client = `${source.namespace}/${source.workload}`;
    const isChanged = edges.some(
      ({ workload = client, ...edge }) => edge.service === service && workload === client,
    );
    if (isChanged && reporter === "source" && protocol === "http") record.sum(sum, window);
  }
  const bucket = LATENCY_BOUNDS.filter((bound) => bound < timeoutMs).length + 1;
  const slower = Math.round(countFrom(sum, bucket));
  return slower === 0
    ? undefined
    : `${slower} of its clients' requests to that service took over ${timeoutMs / 1_000} s in the last hour`;
}
