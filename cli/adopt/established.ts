// Reads the connections that were established before counting began. Database pools and replication
// keep theirs open for weeks, and must be allowed to reconnect.

import { readSocketTable, type SocketRow } from "#agent/io/socket-table.ts";
import type { CallCounts } from "./counters.ts";

/** `isServed` returns true if a program of this host listens on that port. */
export function readEstablished(isServed: (port: number) => boolean): CallCounts {
  return establishedIn(readSocketTable("tcp", "established"), isServed);
}

export function establishedIn(
  rows: readonly SocketRow[],
  isServed: (port: number) => boolean,
): CallCounts {
  const received: CallCounts["received"] = [];
  const opened: CallCounts["opened"] = [];
  for (const {
    local: { port },
    peer,
    uid,
  } of rows) {
    if (isServed(port)) received.push({ protocol: "tcp", port, from: peer.address, count: 1 });
    else opened.push({ uid, to: peer.address, port: peer.port, count: 1 });
  }
  return { received, opened };
}

/** Adds the previously established connections that were not counted since. */
export function withEstablished(counted: CallCounts, before: CallCounts): CallCounts {
  const merge = <Call extends { readonly count: number }>(
    calls: readonly Call[],
    older: readonly Call[],
  ): Call[] => {
    const keyOf = ({ count: _, ...call }: Call): string =>
      JSON.stringify(Object.entries(call).toSorted());
    const all = new Map(older.map((call) => [keyOf(call), call]));
    for (const call of calls) all.set(keyOf(call), call);
    return [...all.values()];
  };
  return {
    received: merge(counted.received, before.received),
    opened: merge(counted.opened, before.opened),
  };
}
