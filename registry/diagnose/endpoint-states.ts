// The state of each endpoint of a service, from the catalog and from its agent's replies. Pure.

import { probeNameOf } from "#agent/api/ironmesh/workload-probes.ts";
import type { AppHealth } from "#agent/api/messages/drain-reports.ts";
import type { ProbesReport } from "#agent/api/messages/probes-report.ts";
import type { EndpointView } from "#agent/api/operator/endpoints.ts";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { CatalogEndpoint, CatalogService } from "#agent/api/session/session.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";

const LISTED_MAX = 5;

type State = Pick<EndpointView, "state" | "reason">;

/** Undefined if the catalog lists it as ready. */
function catalogState(endpoint: CatalogEndpoint, facts: MeshIndex): State | undefined {
  const { host, namespace, workload, serviceAccount, isUnready, isDrained, isProbed } = endpoint;
  if (!isUnready) return undefined;
  if (isDrained) return { state: "drained", reason: "it is drained" };
  const reason = isProbed
    ? "its probe does not pass"
    : facts.workload(namespace, workload)?.hosts.has(host) === false
      ? `its host is not granted ${namespace}/${serviceAccount}`
      : "its platform reports that it is not ready";
  return { state: "unready", reason };
}

export interface HostFacts {
  readonly isDown: boolean;
  /** The hosts that cannot reach its mesh port. */
  readonly blockedFrom: readonly string[];
  /** Undefined without a reply. An error is its text. */
  readonly apps: readonly AppHealth[] | string | undefined;
  readonly probes: ProbesReport | undefined;
}

export function stateOf(endpoint: CatalogEndpoint, facts: MeshIndex, host: HostFacts): State {
  const listed = catalogState(endpoint, facts);
  if (!endpoint.hasAgent) return listed ?? { state: "ready", reason: "its platform lists it" };
  if (listed?.state === "drained") return listed;
  if (host.isDown) return { state: "down", reason: "its host or its agent is down" };
  const workload = `${endpoint.namespace}/${endpoint.workload}`;
  const probe = probeNameOf(workload, endpoint.probedService);
  const failure = host.probes?.failures.find(({ name }) => name === probe)?.reason;
  if (listed !== undefined)
    return failure ? { ...listed, reason: `its probe fails: ${failure}` } : listed;
  const passing = failure ? `its last probe failed: ${failure}` : "its probe passes";
  return (
    findAppFault(endpoint, workload, host) ?? {
      state: "ready",
      reason: endpoint.isProbed ? passing : "its app listens",
    }
  );
}

function findAppFault(
  { ports, isProbed }: CatalogEndpoint,
  workload: string,
  { apps = "its agent has no session with a config server", blockedFrom }: HostFacts,
): State | undefined {
  if (typeof apps === "string") return { state: "unknown", reason: apps };
  const app = apps.find((one) => one.workload === workload);
  if (app === undefined) return { state: "unknown", reason: "its agent does not serve it yet" };
  const closed = app.closedPorts.find(({ port, isUdp }) =>
    ports.some((one) => one.targetPort === port && (one.isUdp === true) === isUdp),
  );
  if (closed !== undefined)
    return {
      state: "down",
      reason: `its app does not listen on port ${closed.port}${closed.isUdp ? "/udp" : ""}`,
    };
  if (app.problem !== undefined && !isProbed) return { state: "down", reason: app.problem };
  if (blockedFrom.length === 0) return undefined;
  const hosts = formatList(blockedFrom, LISTED_MAX);
  return { state: "down", reason: `its host's mesh port is unreachable from ${hosts}` };
}

/** Undefined if the service has a ready endpoint, or the catalog does not list its endpoints. */
export function unreadyService(
  { host, namespace, name }: CatalogService,
  facts: MeshIndex,
): MeshProblem | undefined {
  const all = facts.endpoints.get(host) ?? [];
  if (!host.endsWith(".mesh") || all.some(({ isUnready }) => !isUnready)) return undefined;
  const reasons = [...Map.groupBy(all, (one) => catalogState(one, facts)?.reason)].map(
    ([reason, some]) =>
      `on ${formatList(
        some.map((one) => one.host || one.address),
        LISTED_MAX,
      )}, ${reason}`,
  );
  return {
    severity: "warning",
    code: "service_unready",
    place: `${namespace}/${name}`,
    message:
      all.length === 0 ? "it has no endpoint" : `no endpoint is ready: ${reasons.join("; ")}`,
    hint: `run \`meshctl get endpoints ${host}\``,
  };
}
