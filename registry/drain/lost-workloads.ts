// Finds the live calls that fail if a host stops running some of its Workloads, or starts to run others.
// It runs the check of a drain, and reads the host's record of calls for the clients that run nowhere else.

import { parseCallRecord } from "#agent/api/messages/call-record.ts";
import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { TRAFFIC_WINDOW_SECONDS_MAX } from "#agent/api/session/upgrades.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import { meshHost } from "#agent/policy/match/hosts.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { queryHosts } from "#registry/push/host-queries.ts";
import { meshHostTraffic } from "#registry/traffic/host-traffic.ts";
import { type CheckDeps, findAffectedClusters, findEmptied } from "./last-endpoints.ts";

const NAMES_MAX = 5;

/** Each Workload is `NAMESPACE/NAME`. Returns one line for each effect. */
export async function findBrokenCalls(
  current: Candidate,
  host: string,
  lost: readonly string[],
  gained: readonly ResourceDocument[],
  core: CheckDeps,
): Promise<string[]> {
  // A host that is down serves and makes no calls.
  if (core.members().some(({ name, isDown }) => name === host && isDown)) return [];
  const closed = await findClosedPorts(current, host, gained, core);
  if (lost.length === 0) return closed;
  const hosts = current.state.hosts.map((one) =>
    one.name === host ? { ...one, drained: [...(one.drained ?? []), ...lost] } : one,
  );
  const [clusters, ofClients] = await Promise.all([
    findAffectedClusters(current, hosts, core, "before_drain"),
    findLastClients(current, host, lost, core),
  ]);
  const ofServices =
    clusters === undefined
      ? [`cannot predict: the check for last endpoints on ${host} exceeded its time limit`]
      : findEmptied(current, clusters, hosts).map(
          (title) => `fails the calls to ${title} (${host} has its last healthy endpoint)`,
        );
  return [...ofServices, ...ofClients, ...closed];
}

/**
 * Finds the new endpoints of working services whose app does not listen. An endpoint with a readiness
 * probe waits for it. The agent does not know the Workloads yet, so it just dials their TCP ports.
 */
async function findClosedPorts(
  { state, catalog }: Candidate,
  host: string,
  gained: readonly ResourceDocument[],
  core: CheckDeps,
): Promise<string[]> {
  const ports = gained.flatMap((document) => {
    const { services = [], probe, process } = readWorkload(document);
    return (probe || process.agent ? [] : services).flatMap((own) => {
      const service = meshHost(own.name, document.metadata.namespace);
      if (own.probe || !catalog.endpoints.get(service)?.some((one) => !one.isUnready)) return [];
      return own.ports
        .filter(({ protocol, name, port }) => portProtocol(protocol, name, port).protocol !== "udp")
        .map(({ port, targetPort = port }) => ({ service, port: targetPort }));
    });
  });
  if (ports.length === 0) return [];
  const traffic = await meshHostTraffic(core, {
    hosts: [],
    windowSeconds: TRAFFIC_WINDOW_SECONDS_MAX,
  });
  const called = traffic.ok ? new Set(traffic.value.rows.map((row) => row.service)) : undefined;
  const [first = "::1"] = state.hosts.find(({ name }) => name === host)?.addresses ?? [];
  const effects = new Set<string>();
  for (const { service, port } of ports.filter((one) => called?.has(one.service) ?? true)) {
    const body = [first, "127.0.0.1"].map((address) => ({ address, port }));
    const reply = (await queryHosts(core, "route", [{ host, body }])).replies.get(host);
    if (!reply?.ok) break;
    if (reply.value !== "connected")
      effects.add(`fails some calls to ${service} (no app listens on port ${port} of ${host})`);
  }
  return [...effects];
}

async function findLastClients(
  { publication: { facts } }: Candidate,
  host: string,
  lost: readonly string[],
  core: CheckDeps,
): Promise<string[]> {
  const last = lost.filter((name) => facts.workloadNamed(name)?.hosts.size === 1);
  if (last.length === 0) return [];
  const reply = (await queryHosts(core, "calls", [{ host }])).replies.get(host);
  const { groups = [] } = parseCallRecord(reply?.ok ? reply.value : undefined) ?? {};
  return last.flatMap((name) => {
    const called = groups.flatMap(({ connection: { side, workload, service = "" } }) =>
      side === "outbound" && workload === name && facts.services.has(service) ? service : [],
    );
    if (called.length === 0) return [];
    return `fails the calls of ${name} to ${formatList([...new Set(called)], NAMES_MAX)} (${host} is its last host)`;
  });
}
