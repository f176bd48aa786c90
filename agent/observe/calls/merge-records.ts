// Merges the call records of an agent's threads into one that fits a session message.

import type { CallGroup, CallRecord, RecordedCall } from "#agent/api/messages/call-record.ts";
import {
  CALL_GROUPS_MAX,
  CALL_RETENTION_MS,
  RECORDED_REQUESTS_MAX,
} from "#agent/api/telemetry/recorded-calls.ts";
import { interleave } from "#agent/base/interleave.ts";

/** With the counts, these stay below the server's limit of 2 MiB for a message. */
const GROUP_CHARS_MAX = 400_000;
const REQUEST_CHARS_MAX = 1_000_000;

/** Beyond the limits, the clients with the most entries lose detail first. */
export function mergeRecords(records: readonly CallRecord[]): CallRecord {
  const all = records.flatMap(({ groups }) => groups);
  const merged = [...Map.groupBy(all, ({ connection }) => JSON.stringify(connection)).values()].map(
    (same) => ({ ...(same[0] as CallGroup), calls: summed(same.flatMap(({ calls }) => calls)) }),
  );
  const byCaller = [...Map.groupBy(merged, ({ connection }) => connection.caller).values()];
  const connections = fairShare(
    byCaller.map((groups) => groups.map(({ connection }) => connection)),
    CALL_GROUPS_MAX,
    GROUP_CHARS_MAX,
  );
  const requests = fairShare(
    byCaller.map((groups) =>
      groups.flatMap(({ calls }) => calls.flatMap((one) => one.request ?? [])),
    ),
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
  return { groups, dropped, overMs: Math.max(0, ...records.map(({ overMs }) => overMs)) };
}

/** The record of a thread that ended `ms` ago. */
export const agedRecord = ({ groups, dropped, overMs }: CallRecord, ms: number): CallRecord => ({
  groups: groups.map(({ connection, calls }) => ({
    connection,
    calls: calls
      .map((call) => ({ ...call, perSecond: 0, idleMs: Math.round(call.idleMs + ms) }))
      .filter(({ idleMs }) => idleMs < CALL_RETENTION_MS),
  })),
  dropped: ms < CALL_RETENTION_MS ? dropped : 0,
  overMs,
});

const summed = (calls: readonly RecordedCall[]): RecordedCall[] =>
  [...Map.groupBy(calls, ({ request }) => JSON.stringify(request)).values()].map((same) =>
    same.reduce((a, b) => ({
      request: a.request,
      count: a.count + b.count,
      perSecond: a.perSecond + b.perSecond,
      idleMs: Math.min(a.idleMs, b.idleMs),
    })),
  );

/** Takes one item from each list in turn, up to both limits. */
function fairShare<T extends object>(
  lists: readonly T[][],
  itemsMax: number,
  charsMax: number,
): Set<T> {
  const taken = new Set<T>();
  let chars = 0;
  for (const item of interleave(lists)) {
    chars += JSON.stringify(item).length;
    if (chars > charsMax || taken.size === itemsMax) break;
    taken.add(item);
  }
  return taken;
}
