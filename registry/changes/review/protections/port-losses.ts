// Finds the ports of workloads at which a change removes a protection. As in Istio, a port without
// an ALLOW policy admits every client, so the loss of the last one opens the workload.

import type { LostProtection, OpenedWorkload } from "#agent/api/operator/operator-api.ts";
import { subtractRanges } from "#agent/base/net/port-ranges.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import type { DeclaredWorkload } from "#registry/changes/review/declared-mesh.ts";
import {
  ALLOW_POLICY,
  CLIENT_CERTIFICATES,
  type Comparison,
  type Loss,
  lossesBetween,
} from "./comparison.ts";
import { DYNAMIC, type EntryPoint, failsOpen, keyOf, rangesOf } from "./entry-points.ts";
import { allAt, type MeshCoverage } from "./mesh-coverage.ts";

/** Yields to the event loop. Throws WorkExceeded. */
export async function portLosses(how: Comparison) {
  const { before, after, edited } = how;
  const successors = new Map(after.workloads.map((workload) => [workload.title, workload]));
  const changed = [...before.protections, ...after.protections].filter(({ title }) =>
    edited.has(title),
  );
  const opened: OpenedWorkload[] = [];
  const weakened: LostProtection[] = [];
  const yieldIfDue = timeSlices();
  for (const workload of before.workloads) {
    await yieldIfDue();
    const next = successors.get(workload.title);
    const [old, now] = [before.entryPointsOf(workload), next ? after.entryPointsOf(next) : []];
    const isAffected =
      stateOf(workload, old) !== (next && stateOf(next, now)) ||
      changed.some((protection) => before.selects(protection, workload));
    if (!isAffected) continue;
    opened.push(...openedPorts(workload, old.filter(isFixed), now.filter(isFixed), how));
    for (const [port, losses] of lossesByPort(old, now, how)) {
      await yieldIfDue();
      const place = placeOf(workload, port);
      for (const { protection, example } of losses)
        weakened.push({ subject: place + example, protection });
    }
    weakened.push(...lossesWhileDown(old, now, how));
  }
  return { opened, weakened };
}

const isFixed = ({ port }: EntryPoint): boolean => port !== DYNAMIC;

const placeOf = ({ namespace, name }: DeclaredWorkload, port: number): string =>
  `${port === DYNAMIC ? "the dynamic port range" : `port ${port}`} of workload ${namespace}/${name}`;

const stateOf = ({ labels, spec }: DeclaredWorkload, entries: readonly EntryPoint[]): string =>
  JSON.stringify([
    labels,
    spec.numTrustedProxies,
    spec.dynamicPorts && [spec.dynamicPorts, spec.process, spec.hosts],
    spec.address,
    entries.map(keyOf),
    entries.map(failsOpen),
  ]);

const portKeyOf = ({ port, server, protocol }: EntryPoint): string =>
  server === undefined ? `${port}` : `listener ${port} ${protocol === "udp"}`;

function* lossesByPort(
  old: readonly EntryPoint[],
  now: readonly EntryPoint[],
  how: Comparison,
): Iterable<[port: number, losses: Loss[]]> {
  const dynamic = old.find((entry) => !isFixed(entry));
  const successors = Map.groupBy(
    now.filter((entry) => isFixed(entry) || (dynamic && coversListeners(entry, dynamic))),
    portKeyOf,
  );
  // openedPorts() and weakened-listeners.ts report these.
  const omitted = how.writableNamespaces ? [] : [ALLOW_POLICY, CLIENT_CERTIFICATES];
  for (const [key, entries] of Map.groupBy(old, portKeyOf))
    for (const [host, earlier, later] of pairsOf(entries, successors.get(key) ?? [])) {
      how.after.work.spend(1);
      const requests = allAt({ host });
      const losses = lossesBetween(
        { ...requests, entry: earlier },
        later && { ...requests, entry: later },
        how,
      );
      const example = host === "*" ? "" : ` for ${host}`;
      yield [
        earlier.port,
        losses
          .filter(({ protection }) => !isFixed(earlier) || !omitted.includes(protection))
          .map((loss) => ({ ...loss, example: example + loss.example })),
      ];
    }
}

function lossesWhileDown(
  old: readonly EntryPoint[],
  now: readonly EntryPoint[],
  how: Comparison,
): LostProtection[] {
  const earlier = new Map(old.map((entry) => [entry.port, entry]));
  return now.filter(failsOpen).flatMap(({ workload, port }) => {
    const entry = earlier.get(port) ?? earlier.get(DYNAMIC);
    if (entry === undefined || failsOpen(entry)) return [];
    const subject = `${placeOf(workload, port)} while its agent is down`;
    return lossesBetween({ ...allAt(entry), entry }, undefined, how).map(({ protection }) => ({
      subject,
      protection,
    }));
  });
}

/** With a narrower range, another user or fewer hosts, some dynamic ports leave the mesh. */
function coversListeners(now: EntryPoint, old: EntryPoint): boolean {
  const [had, has] = [old.workload.spec, now.workload.spec];
  return (
    subtractRanges(rangesOf(old), rangesOf(now)).length === 0 &&
    JSON.stringify(had.process) === JSON.stringify(has.process) &&
    new Set(had.hosts).isSubsetOf(new Set(has.hosts))
  );
}

/** Pairs the entry points of one port that get the same requests before and after. */
function* pairsOf(
  old: readonly EntryPoint[],
  now: readonly EntryPoint[],
): Iterable<[host: string, earlier: EntryPoint, later: EntryPoint | undefined]> {
  // An app still listens on a port that leaves the mesh, but a gateway closes it.
  for (const entry of now.length === 0 ? old : [])
    if (!entry.workload.spec.process.agent) yield [entry.host, entry, undefined];
  const [matchOld, matchNew] = [matcherOf(old), matcherOf(now)];
  for (const host of new Set([...old, ...now].map((entry) => entry.host)))
    for (const later of matchNew(host)) {
      const candidates = matchOld(host);
      const same = candidates.find((entry) => keyOf(entry) === keyOf(later));
      yield* (same ? [same] : candidates).map((earlier): [string, EntryPoint, EntryPoint] => [
        host,
        earlier,
        later,
      ]);
    }
}

/** Returns a function that finds the most specific entry points for a host. */
function matcherOf(entries: readonly EntryPoint[]) {
  const byHost = Map.groupBy(entries, ({ host }) => host);
  return (host: string): readonly EntryPoint[] => {
    let matched = byHost.get(host);
    for (let start = 1; matched === undefined && start <= host.length; start++)
      matched = byHost.get(`*${host.slice(start)}`);
    return matched ?? [];
  };
}

function openedPorts(
  { namespace, name, spec }: DeclaredWorkload,
  old: readonly EntryPoint[],
  now: readonly EntryPoint[],
  { before, after }: Comparison,
): OpenedWorkload[] {
  const isOpenIn = (mesh: MeshCoverage, entry: EntryPoint): boolean =>
    !mesh.isRestricted(mesh.protectionsOf(entry.target), entry);
  const nameOf = ({ port, host }: EntryPoint): string => `${port} ${host}`;
  const portsOf = (entries: readonly EntryPoint[]) => new Set(entries.map(({ port }) => port));
  const wasOpen = Map.groupBy(old, (entry) => isOpenIn(before, entry));
  const restricted = portsOf(wasOpen.get(false) ?? []);
  if (restricted.size === 0) return [];
  const known = new Set(wasOpen.get(true)?.map(nameOf));
  const open = portsOf(now.filter((entry) => !known.has(nameOf(entry)) && isOpenIn(after, entry)));
  const undeclared = spec.process.agent ? [] : [...restricted.difference(portsOf(now))];
  const workload = `${namespace}/${name}`;
  return [
    { workload, ports: [...open], isUndeclared: false },
    { workload, ports: undeclared, isUndeclared: true },
  ].filter(({ ports }) => ports.length > 0);
}
