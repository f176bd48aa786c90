// Resolves a Workload's `hostSelector` into `hosts`, so that agents of every version receive a form
// that they support. Pure.
import { canonicalJson, readWorkload, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { addTo } from "#agent/base/add-to.ts";
import type { Problem } from "#agent/base/result.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";

type State = Pick<MeshState, "resources" | "hosts">;

/** Two Workloads claim the same processes of a host. An agent would reject its whole configuration, so the loser skips that host. */
export interface Clash {
  readonly host: string;
  /**
   * Resource titles. A Workload that lists the host wins over a selector, and an older selector
   * wins over a newer one.
   */
  readonly winner: string;
  readonly loser: string;
}

interface Selection {
  /** The hosts that each selector adds, sorted. */
  readonly added: ReadonlyMap<ResourceDocument, readonly string[]>;
  readonly clashes: readonly Clash[];
}

const hasSelector = (document: ResourceDocument): boolean =>
  document.kind === "Workload" && readWorkload(document).hostSelector !== undefined;

/**
 * Returns the state with every Workload listing all its hosts. One that matches no host gets an
 * empty list, and retains its services.
 */
export function withSelectedHosts<S extends State>(state: S): S {
  const { added } = select(state);
  if (added.size === 0) return state;
  const resources = state.resources.map((stored) => {
    const hosts = added.get(stored.document);
    return hosts === undefined ? stored : { ...stored, document: resolved(stored.document, hosts) };
  });
  return { ...state, resources };
}

/** The document with the fields that agents receive, to check whether they can enforce it. */
export const asSentToAgents = (document: ResourceDocument): ResourceDocument =>
  hasSelector(document) ? resolved(document, []) : document;

function resolved(document: ResourceDocument, added: readonly string[]): ResourceDocument {
  const { hostSelector: _, hosts, ...spec } = readWorkload(document);
  return { ...document, spec: { hosts: [...hosts, ...added], ...spec } };
}

export const clashesIn = (state: State): readonly Clash[] => select(state).clashes;

function select({ resources, hosts }: State): Selection {
  const workloads = resources
    .map(({ document }) => document)
    .filter(({ kind }) => kind === "Workload");
  const selecting = workloads.filter(hasSelector).sort((a, b) => (ageOf(a) < ageOf(b) ? -1 : 1));
  const added = new Map<ResourceDocument, readonly string[]>();
  const clashes: Clash[] = [];
  if (selecting.length === 0) return { added, clashes };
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
    added.set(document, names.sort());
  }
  return { added, clashes };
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
 * clash that involves a changed one is an error.
 */
export function selectionProblems(
  state: State,
  titles: readonly string[],
  put: readonly ResourceDocument[],
): Problem[] {
  if (!titles.some((title) => title.startsWith("Workload "))) return [];
  const { added, clashes } = select(state);
  const [applied, changed] = [new Set(titles), new Set(put.map(titleOf))];
  const problems = new Map<string, Problem>();
  for (const { host, winner, loser } of clashes) {
    const [document, other] = applied.has(loser) ? [loser, winner] : [winner, loser];
    if (!applied.has(document) || problems.has(`${document} ${other}`)) continue;
    problems.set(`${document} ${other}`, {
      document,
      path: "spec.process",
      reason: `selects the same processes as ${other} on host ${host}: change the process or the hosts of one of them`,
      severity: changed.has(winner) || changed.has(loser) ? "error" : "warning",
    });
  }
  const unmatched = [...added.keys()].filter(
    (one) => applied.has(titleOf(one)) && matching(one, state.hosts).length === 0,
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
