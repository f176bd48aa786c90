// Pairs each port of each host before and after a change, and lists the protections that it loses.
// The pairs ignore the names of Workloads, so a host may move between two with the same policies.

import type { LostProtection, OpenedWorkload } from "#agent/api/operator/operator-api.ts";
import { addTo } from "#agent/base/add-to.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { subtractRanges } from "#agent/base/net/port-ranges.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import type { DeclaredWorkload } from "#registry/changes/review/declared-mesh.ts";
import { ALLOW_POLICY, type Comparison, type Loss, lossesBetween } from "./comparison.ts";
import { DYNAMIC, type EntryPoint, failsOpen, keyOf, rangesOf } from "./entry-points.ts";
import { allAt, type MeshCoverage } from "./mesh-coverage.ts";
import { MATCH_WORK } from "./request-sets.ts";

const HOSTS_LISTED_MAX = 5;
const WHILE_DOWN = " while its agent is down";

interface Pair {
  /** The requests' host name. */
  readonly host: string;
  readonly earlier?: EntryPoint;
  readonly later?: EntryPoint;
}

/** The entry points of one port of one workload. A gateway has one for each host name. */
type Port = readonly [EntryPoint, ...EntryPoint[]];
type Ports = Awaited<ReturnType<typeof portsIn>>;

/** Yields to the event loop. Throws WorkExceeded. */
export async function portLosses(how: Comparison) {
  const [before, after] = [await portsIn(how.before, how), await portsIn(how.after, how)];
  const opened = new Map<string, OpenedWorkload>();
  const weakened: LostProtection[] = [];
  const yieldIfDue = timeSlices();
  for (const [old, now, machines] of pairsOfPorts(before, after))
    for (const pair of pairsOfEntries(old, now)) {
      await yieldIfDue();
      const { port, workload } = (pair.earlier ?? pair.later) as EntryPoint;
      const { place, isWhole } = placeOf(workload, port, machines);
      const losses = lossesOf(pair, how);
      const isOpening = ({ protection, example }: Loss) =>
        protection === ALLOW_POLICY && isWhole && example !== WHILE_DOWN && !how.writableNamespaces;
      for (const { protection, example } of losses.filter((loss) => !isOpening(loss)))
        weakened.push({ subject: place + example, protection });
      if (!losses.some(isOpening)) continue;
      const [name, isUndeclared] = [`${workload.namespace}/${workload.name}`, !pair.later];
      const ports = new Set(opened.get(name + isUndeclared)?.ports).add(port);
      opened.set(name + isUndeclared, { workload: name, ports: [...ports], isUndeclared });
    }
  return { opened: [...opened.values()], weakened };
}

function lossesOf({ host, earlier, later }: Pair, how: Comparison): Loss[] {
  how.after.work.spend(1);
  // A team decides which of its ports are in the mesh, but none enters with an exception from STRICT.
  const only = earlier && later ? undefined : (earlier ?? later);
  if (only !== undefined && how.delegated?.has(only.workload.title)) {
    const isExempt = later && how.after.isStrictByDefault && how.after.mtlsAt(later) !== "strict";
    return isExempt ? [{ protection: "STRICT mTLS", example: "" }] : [];
  }
  const [had, has] = [earlier, later].map((entry) => entry && { ...allAt({ host }), entry });
  const beginsToFailOpen = earlier && later && failsOpen(later) && !failsOpen(earlier);
  const whileDown = beginsToFailOpen ? lossesBetween(had, undefined, how) : [];
  const name = host === "*" ? "" : ` for ${host}`;
  return [
    ...lossesBetween(had, has, how).map((loss) => ({ ...loss, example: name + loss.example })),
    ...whileDown.map((loss) => ({ ...loss, example: WHILE_DOWN })),
  ];
}

/** `isWhole`: it is a fixed port at all hosts of the workload. */
function placeOf(workload: DeclaredWorkload, port: number, hosts: readonly string[]) {
  const { namespace, name, labels, spec } = workload;
  const task = taskWorkloadOf(name, labels);
  // The names and ports of tasks change constantly, and would change the plan's digest.
  if (task) return { place: `some tasks of workload ${namespace}/${task}`, isWhole: false };
  const where =
    hosts.length < spec.hosts.length ? ` on ${formatList(hosts, HOSTS_LISTED_MAX)}` : "";
  const ports = port === DYNAMIC ? "the dynamic port range" : `port ${port}`;
  const isWhole = port !== DYNAMIC && where === "";
  return { place: `${ports} of workload ${namespace}/${name}${where}`, isWhole };
}

const portKeyOf = ({ port, server, protocol }: EntryPoint): string =>
  `${port} ${server === undefined} ${protocol === "udp"}`;

/** The ports of the affected workloads, also by each of their hosts and by the workload's title. */
async function portsIn(mesh: MeshCoverage, { affected }: Comparison) {
  const all: Port[] = [];
  const byPlace = new Map<string, Port[]>();
  const yieldIfDue = timeSlices();
  for (const workload of mesh.workloadsNamed(affected)) {
    await yieldIfDue();
    for (const [key, entries] of Map.groupBy(mesh.entryPointsOf(workload), portKeyOf)) {
      const port = entries as unknown as Port;
      all.push(port);
      mesh.work.spend(workload.spec.hosts.length * MATCH_WORK);
      for (const place of [workload.title, ...workload.spec.hosts])
        addTo(byPlace, `${place} ${key}`, port);
    }
  }
  return { all, byPlace };
}

/** Yields the old and the new port at some hosts. Either is empty where the mesh lacks the port. */
function* pairsOfPorts(before: Ports, after: Ports) {
  for (const old of before.all)
    for (const [now = [], hosts] of counterpartsOf(old, after))
      yield [old, now.filter((entry) => coversListeners(entry, old[0])), hosts] as const;
  for (const now of after.all) {
    const { workload, port, server } = now[0];
    // A port that a service declares may have been one of the workload's dynamic ports.
    const dynamic = (
      before.byPlace.get(`${workload.title} ${DYNAMIC} true false`)?.[0] ?? []
    ).filter((entry) => !server && subtractRanges([[port, port]], rangesOf(entry)).length === 0);
    const hosts = counterpartsOf(now, before).get(undefined);
    if (hosts !== undefined) yield [dynamic, now, hosts] as const;
  }
}

/** Groups a port's hosts by the port that they have in the other version. */
function counterpartsOf([entry]: Port, { byPlace }: Ports) {
  const { title, spec } = entry.workload;
  const at = (place: string) => byPlace.get(`${place} ${portKeyOf(entry)}`) ?? [];
  const [own] = at(title);
  // A gateway's listener moves with it, but an app stays on its host.
  return Map.groupBy(spec.hosts.length === 0 ? [title] : spec.hosts, (host) =>
    own && (entry.server || at(host).includes(own)) ? own : at(host)[0],
  );
}

/** With a narrower range or another user, some dynamic ports leave the mesh. */
const coversListeners = (now: EntryPoint, old: EntryPoint): boolean =>
  old.port !== DYNAMIC ||
  (subtractRanges(rangesOf(old), rangesOf(now)).length === 0 &&
    JSON.stringify(old.workload.spec.process) === JSON.stringify(now.workload.spec.process));

/** Pairs the entry points of one port that get the same requests before and after. */
function* pairsOfEntries(old: readonly EntryPoint[], now: readonly EntryPoint[]): Iterable<Pair> {
  // An app listens on its port without the mesh too, but a gateway does not.
  const isApp = ({ workload }: EntryPoint) => !workload.spec.process.agent;
  if (now.length === 0) yield* old.filter(isApp).map((earlier) => ({ host: "*", earlier }));
  if (old.length === 0) yield* now.filter(isApp).map((later) => ({ host: "*", later }));
  const [matchOld, matchNew] = [matcherOf(old), matcherOf(now)];
  const nameOf = (entry: EntryPoint) => `${entry.server?.gateway.title} ${keyOf(entry)}`;
  for (const host of new Set([...old, ...now].map((entry) => entry.host))) {
    const [candidates, successors] = [matchOld(host), matchNew(host)];
    // Any of several listeners for one name may serve it, so a new one may take over from each.
    const isSame = candidates.map(nameOf).join() === successors.map(nameOf).join();
    yield* successors.flatMap((later, i) =>
      (isSame ? candidates.slice(i, i + 1) : candidates).map((earlier) => ({
        host,
        earlier,
        later,
      })),
    );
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
