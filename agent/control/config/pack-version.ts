// Packs (compresses) the compiled services that the core does not need into parts. These replace
// the parts that were unpacked for this compile (docs/design/config-push.md).

import { networksOfHosts } from "#agent/api/networks.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { ConfigUnit, UnitBody } from "#agent/api/session/session.ts";
import type { SlotDraft } from "#agent/policy/compile/inputs/allocators.ts";
import { splitServices, staysInCore } from "#agent/policy/compile/split-services.ts";
import { type ReachContext, reachOf } from "#agent/policy/compile/unit-reach.ts";
import { meshNames } from "#agent/policy/lookup/dns-names.ts";
import { readinessKeyOf } from "#agent/policy/lookup/readiness.ts";
import { keysOf, labelOf, type Part } from "#agent/policy/lookup/snapshot-parts.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { hashOfText, readRow, withRows } from "#agent/policy/packed-table.ts";
import type { Snapshot, SnapshotParts } from "#agent/policy/snapshot.ts";
import { type OpenedSources, type PackedSources, sourceRow, type UnitCache } from "./unit-cache.ts";

export interface PackInput {
  /** Compiled from `units`, without errors. */
  readonly snapshot: Snapshot;
  readonly units: readonly ConfigUnit[];
  /** The parsed bodies of `units`. */
  readonly bodies: readonly UnitBody[];
  readonly slots: SlotDraft;
  /** Absent if `units` is the whole version. */
  readonly before?:
    | {
        readonly cache: PackedSources;
        readonly compiled: SnapshotParts;
        readonly opened: readonly OpenedSources[];
      }
    | undefined;
}

export interface PackedVersion {
  readonly snapshot: Snapshot;
  readonly cache: UnitCache;
  /** Keys of the slots that are stored inside the new parts. */
  readonly packedSlots: readonly string[];
}

/**
 * Returns undefined if this version cannot be packed, or cannot be combined with the parts of
 * `before`.
 */
export function packVersion(input: PackInput): PackedVersion | undefined {
  const { snapshot, before } = input;
  const resources = input.bodies.flatMap((body) => (body.is === "resource" ? body.resource : []));
  const { viewers, viewpoint, context } = viewOf(snapshot, resources);
  // The list of fail-closed resources applies to the whole version.
  if (snapshot.failClosed !== undefined) return undefined;
  if (before !== undefined && before.cache.viewpoint !== viewpoint) return undefined;
  const groups = groupUnits(input, context);
  const split = groups && splitServices(snapshot, groups.ofServices, viewers);
  if (groups === undefined || split === undefined) return undefined;
  const firstId = before?.cache.nextId ?? 0;
  const keyOfSlot = new Map([...input.slots.allocated].map(([key, slot]) => [slot, key]));
  const created = [...groups.parts].map(([name, sources], at) => {
    const part = split.parts.get(name) ?? NO_SERVICES;
    const slots = slotsOf(part).map((slot) => [keyOfSlot.get(slot) ?? "", slot] as const);
    return { id: (firstId + at) | 0, part, sources: { ...sources, slots } };
  });
  const replaced = (before?.opened ?? []).map(({ id }) => {
    return { id, part: (before && readRow<Part>(before.compiled.table, id)) ?? NO_SERVICES };
  });
  const { tallies, names } = tally(before, replaced, created);
  const facts = (kind: string): string[] =>
    tallies.flatMap(([fact]) => (fact.startsWith(kind) ? fact.slice(kind.length) : []));
  const rowOf = ({ id, part }: Numbered) => ({ id, keys: keysOf(part), value: part });
  const parts: SnapshotParts = {
    table: withRows(before?.compiled.table, replaced.map(rowOf), created.map(rowOf)),
    viewers,
    limited: facts("hides "),
    names,
    httpPorts: facts("http ").map(Number),
    tlsPorts: facts("tls ").map(Number),
    ...(facts("passes through").length > 0 ? { passesThrough: true } : {}),
    readiness: [true, false].flatMap((isReady) =>
      facts(`ready ${isReady} `).map((key) => [key, isReady] as const),
    ),
    // Taking the slot keeps it assigned to its host.
    hostSlots: facts("host ").map((host) => [host, input.slots.take(`host|${host}`) ?? 0]),
  };
  const rows = created.map(({ id, sources }) => sourceRow(id, sources));
  const table = withRows(before?.cache.table, before?.opened ?? [], rows);
  const nextId = (firstId + created.length) | 0;
  return {
    snapshot: { ...split.core, parts },
    cache: { core: groups.core, parts: { table, nextId, tallies, viewpoint } },
    packedSlots: created.flatMap(({ sources }) => sources.slots.map(([key]) => key)),
  };
}

const NO_SERVICES: Part = { services: [], clusters: [], endpoints: [], hides: [] };

interface Numbered {
  readonly id: number;
  readonly part: Part;
}

/**
 * Workloads of one namespace share a view, unless a Sidecar or DestinationRule there has a workload
 * selector. Adding or removing tasks therefore needs no full compile.
 */
function viewOf({ host, workloads }: Snapshot, resources: readonly ResourceDocument[]) {
  const selecting = resources.flatMap(({ kind, metadata: { namespace }, spec }) => {
    const { workloadSelector: by } = (spec ?? {}) as { workloadSelector?: { labels?: Labels } };
    return by === undefined ? [] : { kind, namespace, labels: by.labels ?? {} };
  });
  const scoping = selecting.filter(({ kind }) => kind !== "ServiceEntry");
  const own = workloads.map(({ namespace, name, labels }) =>
    scoping.some((one) => one.namespace === namespace)
      ? JSON.stringify([namespace, name, labels])
      : namespace,
  );
  const context: ReachContext = {
    servesGateways: workloads.some(({ selector }) => selector.is === "agent"),
    selectors: selecting.filter(({ kind }) => kind === "ServiceEntry"),
  };
  const network = networksOfHosts(resources, () => {}).get(host.name);
  const viewpoint = JSON.stringify([[...new Set(own)].sort(), context.servesGateways, network]);
  return { viewers: ["", ...own], viewpoint, context };
}

/** The label of wildcard hosts. Its group is the core. */
const CORE = "*";

/**
 * Groups the labels that appear in the same unit (union-find). Returns undefined if a unit refers
 * to every service.
 */
function groupUnits({ snapshot, units, bodies }: PackInput, context: ReachContext) {
  const parents = new Map<string, string>();
  const rootOf = (label: string): string => {
    let root = label;
    for (let next = parents.get(root); next !== undefined; next = parents.get(root)) root = next;
    if (root !== label) parents.set(label, root);
    return root;
  };
  const join = (label: string, to: string): void => {
    const [one, other] = [rootOf(label), rootOf(to)];
    if (one !== other) parents.set(one === CORE ? other : one, one === CORE ? one : other);
  };
  const reaches = bodies.map((body) => reachOf(body, context));
  if (reaches.some(({ is }) => is === "whole")) return undefined;
  const firsts = reaches.map(({ is, labels }) => (is === "part" ? (labels[0] ?? CORE) : CORE));
  reaches.forEach(({ labels }, at) => {
    for (const label of labels) join(label, firsts[at] ?? CORE);
  });
  for (const service of snapshot.services)
    if (staysInCore(service)) join(labelOf(service.host), CORE);
  const core = new Map<string, ConfigUnit>();
  const parts = new Map<string, { labels: string[]; units: ConfigUnit[] }>();
  units.forEach((unit, at) => {
    const root = rootOf(firsts[at] ?? CORE);
    if (root === CORE) core.set(unit.hash, unit);
    else if (parts.has(root)) parts.get(root)?.units.push(unit);
    else parts.set(root, { labels: [root], units: [unit] });
  });
  for (const label of [...parents.keys()]) parts.get(rootOf(label))?.labels.push(label);
  const roots = snapshot.services.map(({ host }) => rootOf(labelOf(host)));
  return { core, parts, ofServices: roots.map((root) => (parts.has(root) ? root : undefined)) };
}

/** First slots of the blocks that only this part uses. */
const slotsOf = ({ clusters, endpoints }: Part): number[] => [
  ...clusters.flatMap(({ slots: { connections, recent } }) =>
    recent === undefined ? connections : [connections, recent.first],
  ),
  ...endpoints.flatMap(({ slots, lookup }) =>
    lookup?.takes === "all" ? [slots.active, ...lookup.slots] : slots.active,
  ),
];

/** Updates the aggregate facts about all parts, so that they can be read without unpacking. */
function tally(
  before: PackInput["before"],
  replaced: readonly Numbered[],
  created: readonly Numbered[],
) {
  const counts = new Map(before?.cache.tallies);
  let names = before?.compiled.names ?? 0;
  const count = (part: Part, by: 1 | -1): void => {
    for (const service of part.services)
      names = (names + by * hashOfText(meshNames(service).join())) | 0;
    for (const fact of factsOf(part)) counts.set(fact, (counts.get(fact) ?? 0) + by);
  };
  for (const { part } of replaced) count(part, -1);
  for (const { part } of created) count(part, 1);
  return { tallies: [...counts].filter(([, parts]) => parts > 0), names };
}

function factsOf({ services, endpoints, hides }: Part): string[] {
  const facts = hides.map(([viewer]) => `hides ${viewer}`);
  for (const { host } of endpoints) if (host !== undefined) facts.push(`host ${host}`);
  for (const one of endpoints)
    if (one.isProbed) facts.push(`ready ${!one.isUnready} ${readinessKeyOf(one)}`);
  if (services.some((one) => one.undeclaredPorts !== undefined)) facts.push("passes through");
  for (const { port, protocol, isTls } of services.flatMap(({ ports }) => ports)) {
    if (protocol !== "tcp") facts.push(`http ${port}`);
    if (isTls === true) facts.push(`tls ${port}`);
  }
  return facts;
}
