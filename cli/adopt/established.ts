// Reads the connections that were established before counting began. Database pools and replication
// keep theirs open for weeks, and must be allowed to reconnect.
import { addressOf } from "../check/reading/sockets.ts";
import { readText } from "../host/text.ts";
import type { CallCounts } from "./counters.ts";

const ESTABLISHED = "01";
/** The prefix of an IPv4 peer on a dual-stack socket (::ffff:0:0/96). */
const MAPPED = /^0{16}FFFF0000(?=.{8}$)/;
const ROW =
  /^ *[0-9]+: [0-9A-F]+:([0-9A-F]{4}) ([0-9A-F]+):([0-9A-F]{4}) ([0-9A-F]{2}) \S+ \S+ \S+ +([0-9]+) /gm;

/** `isServed` returns true if a program of this host listens on that port. */
export function readEstablished(isServed: (port: number) => boolean): CallCounts {
  return establishedIn(
    ["tcp", "tcp6"].map((table) => readText(`/proc/net/${table}`) ?? "").join("\n"),
    isServed,
  );
}

/** `text` is in the format of /proc/net/tcp (proc_net(5)). */
export function establishedIn(text: string, isServed: (port: number) => boolean): CallCounts {
  const received: CallCounts["received"][number][] = [];
  const opened: CallCounts["opened"][number][] = [];
  for (const [, local = "", peer = "", remote = "", state, uid] of text.matchAll(ROW)) {
    if (state !== ESTABLISHED) continue;
    const address = addressOf(peer.replace(MAPPED, ""));
    const port = Number.parseInt(local, 16);
    if (isServed(port)) received.push({ protocol: "tcp", port, from: address, count: 1 });
    else
      opened.push({ uid: Number(uid), to: address, port: Number.parseInt(remote, 16), count: 1 });
  }
  return { received, opened };
}

/** Adds the previously established connections that were not counted since. */
export function withEstablished(counted: CallCounts, before: CallCounts): CallCounts {
  const merge = <Call extends { readonly count: number }>(
    calls: readonly Call[],
    older: readonly Call[],
  ): readonly Call[] => {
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
