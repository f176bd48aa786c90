// Merges call records into one that fits a session message (ADR 129). Beyond its limits, namespaces,
// clients and their destinations get equal shares, so only the largest ones lose entries.

import type {
  CallGroup,
  CallRecord,
  ConnectionAttributes,
  RecordedCall,
} from "#agent/api/messages/call-record.ts";
import {
  CALL_GROUPS_MAX,
  CALL_RETENTION_MS,
  RECORDED_REQUESTS_MAX,
} from "#agent/api/telemetry/recorded-calls.ts";
import { interleave } from "#agent/base/interleave.ts";
import { namespaceOf, trustDomainOf } from "#agent/policy/authz/identity-parts.ts";
import { addressesMax, keyWithoutAddresses } from "./call-recorder.ts";

/** With the counts, these stay below the server's limit of 2 MiB for a message. */
const GROUP_CHARS_MAX = 400_000;
const REQUEST_CHARS_MAX = 1_000_000;

/** Each key divides the share of the previous one. */
const SHARE_KEYS: readonly ((connection: ConnectionAttributes) => unknown)[] = [
  ({ caller }) => `${trustDomainOf(caller)} ${namespaceOf(caller)}`,
  ({ caller }) => caller,
  ({ side, workload, service }) => `${side} ${workload} ${service}`,
  ({ protocol, port }) => `${protocol} ${port}`,
  ({ source }) => source,
  (connection) => connection,
];

/** Adds up counts and rates. An evicted request stays in its group's call without attributes. */
export function mergeRecords(records: readonly CallRecord[]): CallRecord {
  const merged = mergeGroups(limitAddresses(mergeGroups(records.flatMap(({ groups }) => groups))));
  const connections = fitting(
    inFairOrder(ranked(merged, totalOf)).map(({ connection }) => connection),
    CALL_GROUPS_MAX,
    GROUP_CHARS_MAX,
  );
  const entries = merged
    .filter(({ connection }) => connections.has(connection))
    .flatMap(({ connection, calls }) => calls.map((call) => ({ connection, call })));
  const requests = fitting(
    inFairOrder(ranked(entries, ({ call }) => call)).flatMap(({ call }) => call.request ?? []),
    RECORDED_REQUESTS_MAX,
    REQUEST_CHARS_MAX,
  );
  let dropped = records.reduce((sum, one) => sum + one.dropped, 0);
  const groups = merged.flatMap(({ connection, calls }) => {
    const kept: RecordedCall[] = [];
    const rest: RecordedCall[] = [];
    for (const call of calls) {
      const isListed = call.request !== undefined && requests.has(call.request);
      if (!connections.has(connection) || (!isListed && call.request?.path === "*"))
        dropped += call.count;
      else if (isListed) kept.push(call);
      else rest.push({ ...call, request: undefined });
    }
    return kept.length + rest.length === 0 ? [] : { connection, calls: [...kept, ...summed(rest)] };
  });
  const overMs = Math.max(0, ...records.map((one) => one.overMs));
  return { groups, dropped, overMs: Math.min(overMs, CALL_RETENTION_MS) };
}

/** The record `ms` later, without its expired calls. */
export const agedRecord = ({ groups, dropped, overMs }: CallRecord, ms: number): CallRecord => ({
  groups: groups.map(({ connection, calls }) => ({
    connection,
    calls: calls
      .map((call) => ({ ...call, perSecond: 0, idleMs: call.idleMs + ms }))
      .filter(({ idleMs }) => idleMs < CALL_RETENTION_MS),
  })),
  dropped,
  overMs: overMs + ms,
});

const mergeGroups = (groups: readonly CallGroup[]): CallGroup[] =>
  [
    ...Map.groupBy(
      groups.filter(({ calls }) => calls.length > 0),
      ({ connection: one }) => `${keyWithoutAddresses(one)} ${one.source} ${one.destination}`,
    ).values(),
  ].map((same) => ({
    ...(same[0] as CallGroup),
    calls: summed(same.flatMap(({ calls }) => calls)),
  }));

/** Removes the addresses of the groups beyond addressesMax(). Their calls stay. */
function limitAddresses(groups: readonly CallGroup[]): CallGroup[] {
  const addressed = groups.filter(({ connection: one }) => one.source ?? one.destination);
  const byKey = Map.groupBy(addressed, ({ connection }) => keyWithoutAddresses(connection));
  const excess = new Set(
    [...byKey.values()].flatMap((same) =>
      ranked(same, totalOf).filter(({ connection }, i) => i >= addressesMax(connection)),
    ),
  );
  return groups.map((group) =>
    excess.has(group)
      ? { ...group, connection: { ...group.connection, source: undefined, destination: undefined } }
      : group,
  );
}

const sum = (a: RecordedCall, b: RecordedCall): RecordedCall => ({
  request: a.request,
  count: a.count + b.count,
  perSecond: a.perSecond + b.perSecond,
  idleMs: Math.min(a.idleMs, b.idleMs),
});

const totalOf = ({ calls }: CallGroup): RecordedCall => calls.reduce(sum);

const summed = (calls: readonly RecordedCall[]): RecordedCall[] =>
  [...Map.groupBy(calls, ({ request }) => JSON.stringify(request)).values()].map((same) =>
    same.reduce(sum),
  );

/**
 * Alternates between the most recent and the most frequent items. A full record thus learns new
 * calls, and a scanner's single calls do not evict repeated ones.
 */
function ranked<T>(items: readonly T[], callOf: (item: T) => RecordedCall): T[] {
  const all = items.map((item) => ({ item, call: callOf(item) }));
  const recent = all.toSorted((a, b) => a.call.idleMs - b.call.idleMs);
  const frequent = recent.toSorted((a, b) => b.call.count - a.call.count);
  return [...new Set(interleave([recent, frequent]))].map(({ item }) => item);
}

/** Takes one item from each share in turn. Within a share, the items keep their order. */
function inFairOrder<T extends Pick<CallGroup, "connection">>(items: T[], level = 0): T[] {
  const keyOf = SHARE_KEYS[level];
  if (keyOf === undefined || items.length === 1) return items;
  const shares = [...Map.groupBy(items, ({ connection }) => keyOf(connection)).values()];
  return interleave(shares.map((share) => inFairOrder(share, level + 1)));
}

/** The first items, up to both limits. */
function fitting<T extends object>(
  items: readonly T[],
  itemsMax: number,
  charsMax: number,
): Set<T> {
  const taken = new Set<T>();
  let chars = 0;
  for (const item of items) {
    chars += JSON.stringify(item).length;
    if (chars > charsMax || taken.size === itemsMax) break;
    taken.add(item);
  }
  return taken;
}
