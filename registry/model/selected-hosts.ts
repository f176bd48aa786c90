// Resolves a Workload's `hostSelector` into `hosts`, so that agents of every version receive a form
// that they support. It also keeps a delegated Workload off the hosts where it would take something
// from an admin's. Pure.
import { canonicalJson, readWorkload, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { addTo } from "#agent/base/add-to.ts";
import type { Problem } from "#agent/base/result.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { contestedBy } from "#registry/delegation/claims.ts";
import { isDelegated } from "#registry/delegation/limits.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";

type State = Pick<MeshState, "resources" | "hosts">;

/** Two Workloads claim the same processes of a host, or a delegated one claims another's port. The loser skips that host. */
export interface Clash {
  readonly host: string;
  /**
   * Resource titles. A Workload that lists the host wins over a selector, and an older selector
   * wins over a newer one.
   */
  readonly winner: string;
  readonly loser: string;
  /** Present if the loser is delegated, and the winner is not: what both declare. */
  readonly contested?: string;
}

interface Selection {
  /** All hosts of each Workload that has a selector, or that skips a listed host. */
  readonly placed: ReadonlyMap<ResourceDocument, readonly string[]>;
  readonly clashes: readonly Clash[];
}

const hasSelector = (document: ResourceDocument): boolean =>
  document.kind === "Workload" && readWorkload(document).hostSelector !== undefined;

/**
 * Returns the state with every Workload listing all its hosts. One that matches no host gets an
 * empty list, and retains its services.
 */
export function withSelectedHosts<S extends State>(state: S): S {
  const { placed } = select(state);
  if (placed.size === 0) return state;
  const resources = state.resources.map((stored) => {
    const hosts = placed.get(stored.document);
    return hosts === undefined ? stored : { ...stored, document: resolved(stored.document, hosts) };
  });
  return { ...state, resources };
}

/** The document with the fields that agents receive, to check whether they can enforce it. */
export const asSentToAgents = (document: ResourceDocument): ResourceDocument =>
  hasSelector(document) ? resolved(document, readWorkload(document).hosts) : document;

function resolved(document: ResourceDocument, hosts: readonly string[]): ResourceDocument {
  const { hostSelector: _, hosts: __, ...spec } = readWorkload(document);
  return { ...document, spec: { hosts, ...spec } };
}

export const clashesIn = (state: State): readonly Clash[] => select(state).clashes;

export const clashText = ({ host, winner, loser, contested }: Clash): string =>
  `${loser} does not run on host ${host}, because ${winner} ${contested ? `also declares its ${contested}` : "has the same processes"} there`;

function select({ resources, hosts }: State): Selection {
  const documents = resources.map(({ document }) => document);
  const workloads = documents.filter(({ kind }) => kind === "Workload");
  const hasTeams = documents.some(({ kind }) => kind === "Delegation");
  const delegated = hasTeams ? workloads.filter((one) => isDelegated(one, documents)) : [];
  if (delegated.length === 0) return selectAmong(workloads, hosts);
  const admins = [...new Set(workloads).difference(new Set(delegated))];
  const [first, second] = [selectAmong(admins, hosts), selectAmong(delegated, hosts)];
  const placed = new Map([...first.placed, ...second.placed]);
  const clashes = [...first.clashes, ...second.clashes];
  const hostsOf = (one: ResourceDocument) => placed.get(one) ?? readWorkload(one).hosts;
  const byHost = new Map<string, ResourceDocument[]>();
  for (const one of admins) for (const host of hostsOf(one)) addTo(byHost, host, one);
  for (const one of delegated) {
    const verdicts = new Map<ResourceDocument, string | undefined>();
    const contestedWith = (other: ResourceDocument) =>
      verdicts.getOrInsertComputed(other, () => contestedBy(one, other, documents));
    const kept = hostsOf(one).filter((host) => {
      const winner = byHost.get(host)?.find(contestedWith);
      const contested = winner && contestedWith(winner);
      if (contested)
        clashes.push({ host, winner: titleOf(winner), loser: titleOf(one), contested });
      return winner === undefined;
    });
    if (kept.length < hostsOf(one).length) placed.set(one, kept);
  }
  return { placed, clashes };
}

function selectAmong(workloads: readonly ResourceDocument[], hosts: State["hosts"]): Selection {
  const selecting = workloads.filter(hasSelector).sort((a, b) => (ageOf(a) < ageOf(b) ? -1 : 1));
  const placed = new Map<ResourceDocument, readonly string[]>();
  const clashes: Clash[] = [];
  if (selecting.length === 0) return { placed, clashes };
  const candidatesOf = labelIndex(hosts);
  const owners = new Map<string, string>();
  const contested = new Set(selecting.map(processesOf));
  for (const document of workloads) {
    const processes = processesOf(document);
    if (!contested.has(processes)) continue;
    for (const host of readWorkload(document).hosts)
      owners.set(`${host} ${processes}`, titleOf(document));
  }
  for (const document of selecting) {
    const [title, processes] = [titleOf(document), processesOf(document)];
    const names: string[] = [];
    for (const { name: host } of matching(document, candidatesOf(document))) {
      const winner = owners.get(`${host} ${processes}`);
      if (winner === undefined) {
        owners.set(`${host} ${processes}`, title);
        names.push(host);
      } else if (winner !== title) clashes.push({ host, winner, loser: title });
    }
    placed.set(document, [...readWorkload(document).hosts, ...names.sort()]);
  }
  return { placed, clashes };
}

/**
 * Returns a lookup of the hosts that have a selector's rarest label, so that no selector scans all
 * hosts.
 */
function labelIndex(hosts: State["hosts"]): (document: ResourceDocument) => State["hosts"] {
  const byLabel = new Map<string, HostRecord[]>();
  for (const host of hosts)
    for (const name in host.labels) addTo(byLabel, `${name}=${host.labels[name]}`, host);
  return (document) =>
    Object.entries(readWorkload(document).hostSelector?.matchLabels ?? {})
      .map((pair) => byLabel.get(pair.join("=")) ?? [])
      .sort((a, b) => a.length - b.length)[0] ?? hosts;
}

function matching(document: ResourceDocument, hosts: State["hosts"]): State["hosts"] {
  const wanted = readWorkload(document).hostSelector?.matchLabels ?? {};
  return hosts.filter(({ labels = {} }) => labelsMatch(wanted, labels));
}

const processKeys = new WeakMap<ResourceDocument, string>();

/**
 * A key that is equal for Workloads that cannot share a host. Gateways have no processes, so they
 * never clash.
 */
function processesOf(document: ResourceDocument): string {
  return processKeys.getOrInsertComputed(document, () => {
    const { process } = readWorkload(document);
    return process.agent === true ? titleOf(document) : canonicalJson(process);
  });
}

const ageOf = (document: ResourceDocument): string =>
  `${document.metadata.creationTimestamp ?? ""} ${titleOf(document)}`;

/**
 * Selector problems of an apply. `titles` names all its documents, and `put` those that change. A
 * clash that involves a changed one is an error, but a team's Workload cannot block an admin's.
 */
export function selectionProblems(
  state: State,
  titles: readonly string[],
  put: readonly ResourceDocument[],
): Problem[] {
  if (!titles.some((title) => title.startsWith("Workload "))) return [];
  const { placed, clashes } = select(state);
  const [applied, changed] = [new Set(titles), new Set(put.map(titleOf))];
  const problems = new Map<string, Problem>();
  for (const clash of clashes) {
    const { host, winner, loser, contested } = clash;
    const [document, other] = applied.has(loser) ? [loser, winner] : [winner, loser];
    if (!applied.has(document) || problems.has(`${document} ${other}`)) continue;
    problems.set(`${document} ${other}`, {
      document,
      path: contested ? "spec" : "spec.process",
      reason: contested
        ? clashText(clash)
        : `selects the same processes as ${other} on host ${host}: change the process or the hosts of one of them`,
      severity: !contested && (changed.has(winner) || changed.has(loser)) ? "error" : "warning",
    });
  }
  const unmatched = [...placed.keys()].filter(
    (one) =>
      hasSelector(one) && applied.has(titleOf(one)) && matching(one, state.hosts).length === 0,
  );
  return [
    ...problems.values(),
    ...unmatched.map(
      (document): Problem => ({
        document: titleOf(document),
        path: "spec.hostSelector",
        reason: "matches no host yet: `meshctl host list` shows the labels of all hosts",
        severity: "warning",
      }),
    ),
  ];
}
