// Restores lost conntrack entries of redirected connections. After `conntrack -F`, or when an idle
// connection outlives conntrack's timeout, the kernel stops redirecting its packets. They would
// bypass the agent in plaintext, so the guard drops them. The agent finds these connections in the
// kernel's socket table and recreates their entries. The senders retransmit, and the connections
// continue. A connection that cannot be restored is reset, unless the guard lists it as older than
// the redirect (older-connections.ts).
//
// Connections to different destinations may have the same source port. They would collide after the
// redirect, so the kernel changes the port of the later one. The agent's threads remember each
// original destination.

import { isLoopback, isVirtual } from "#agent/base/net/ip-text.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type {
  ConntrackSocket,
  End,
  TrackedConnection,
} from "#agent/os/netlink/conntrack-socket.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { RESERVED_CALLER } from "#agent/os/sys/marks.ts";
import type { RedirectedCall, ReportedCalls } from "#agent/os/tcp/original-destinations.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { elementOf, readOlder } from "./older-connections.ts";
import {
  endOf,
  endsOf,
  isAtListener,
  keyOf,
  listSockets,
  resetSockets,
  type SocketLine,
} from "./sockets.ts";

/**
 * `calls` come from the threads of this agent and of its old processes. A connection that is moving
 * between them is not listed.
 */
export interface KnownConnections extends ReportedCalls {
  readonly sockets: readonly SocketLine[];
  /** This host's addresses. */
  readonly own: readonly string[];
}

export interface UntrackedConnections {
  readonly found: readonly TrackedConnection[];
  /** Connections to guarded destinations whose agent-side socket is missing or ambiguous. */
  readonly lost: readonly Caller[];
}

interface Caller {
  readonly from: End;
  readonly to: End;
  readonly socket: SocketLine;
}

type GuardedPlan = Pick<RedirectPlan, "guard" | "endpoints">;

/**
 * Finds local programs' connections to guarded destinations. The other end of a redirected
 * connection is a socket of the agent. Until all threads have replied, only connections that a
 * thread has reported are handled. The others retransmit, which triggers another search.
 */
export function findUntracked(known: KnownConnections, plan: GuardedPlan): UntrackedConnections {
  const { sockets } = known;
  const callers = sockets
    // A connecting socket has no agent-side end yet. Its SYN may be waiting for the agent's verdict.
    .filter(({ uid, isConnecting }) => uid !== plan.guard.agentUid && !isConnecting)
    .map((socket) => ({ ...endsOf(socket), socket }));
  const ends = new Map(
    sockets
      .filter((socket) => isAtListener(socket, plan.guard))
      .map(({ local, peer }) => ({ at: endOf(local), from: endOf(peer) }))
      .map((end) => [`${keyOf(end.at)} ${keyOf(end.from)}`, end]),
  );
  const calls = known.calls.filter(({ at, from }) => ends.delete(`${keyOf(at)} ${keyOf(from)}`));
  const callsBy = Map.groupBy(calls, pathKeyOf);

  const found: TrackedConnection[] = [];
  const lost: Caller[] = [];
  const unknown: Caller[] = [];
  const { isWhole } = known;
  for (const [pathKey, those] of Map.groupBy(callers, pathKeyOf)) {
    const byPort = new Map(callsBy.get(pathKey)?.map((call) => [call.from.port, call]));
    const left = those.filter((caller) => {
      const call = byPort.get(caller.from.port);
      if (call !== undefined) found.push({ ...caller, redirectedTo: call.at });
      return !byPort.delete(caller.from.port);
    });
    const [changed] = byPort.values();
    if (!isWhole) continue;
    if (changed === undefined) unknown.push(...left);
    else if (byPort.size > 1 || left.length > 1) lost.push(...left);
    else
      for (const caller of left)
        found.push({ ...caller, redirectedTo: changed.at, seenFrom: changed.from });
  }
  const rest = findByPort(unknown, [...ends.values()], guardedBy(plan, known.own));
  return { found: [...found, ...rest.found], lost: [...lost, ...rest.lost] };
}

/** Matches by source port. `ends` are the agent's sockets whose original destination is unknown. */
function findByPort(
  callers: readonly Caller[],
  ends: readonly Pick<RedirectedCall, "at" | "from">[],
  isGuarded: (caller: Caller) => boolean,
): UntrackedConnections {
  const endsBy = Map.groupBy(ends, fromOf);
  const callersBy = Map.groupBy(callers, fromOf);
  const found: TrackedConnection[] = [];
  const lost: Caller[] = [];
  for (const [from, those] of callersBy) {
    const guarded = those.filter(isGuarded);
    const likely = guarded.length > 0 ? guarded : those;
    const [end, ...more] = endsBy.get(from) ?? [];
    if (end === undefined) lost.push(...guarded);
    else if (more.length + likely.length > 1) lost.push(...likely);
    else found.push(...likely.map((one) => ({ ...one, redirectedTo: end.at })));
  }
  return { found, lost };
}

function guardedBy({ guard, endpoints }: GuardedPlan, own: readonly string[]) {
  const tcpKeys = (pairs: GuardedPlan["endpoints"]): Set<string> =>
    new Set(
      pairs.flatMap(([address, port, protocol]) =>
        protocol === "udp" ? [] : [keyOf({ address, port })],
      ),
    );
  const [guarded, conflicts] = [tcpKeys(endpoints), tcpKeys(guard.portConflicts)];
  const isOwn = (address: string): boolean => isLoopback(address) || own.includes(address);
  return ({ to }: Caller): boolean =>
    !conflicts.has(keyOf(to)) &&
    // An app's socket for a connection from the agent may have this peer.
    to.address !== RESERVED_CALLER.ip &&
    to.address !== RESERVED_CALLER.ip6 &&
    (guarded.has(keyOf(to)) ||
      isVirtual(to.address) ||
      (guard.tcpPorts.includes(to.port) && isOwn(to.address)));
}

const fromOf = ({ from }: Pick<Caller, "from">): string => keyOf(from);
/** A key shared by all connections from one address to one destination. */
const pathKeyOf = ({ from, to }: Omit<Caller, "socket">): string => `${from.address} ${keyOf(to)}`;

export interface RestoreCounts {
  /** Number of redirected connections that were restored. */
  readonly redirected: number;
  /** Number of connections that were reset, so that their clients reconnect. */
  readonly cut: number;
}

export async function restoreConntrackEntries(
  conntrack: Pick<ConntrackSocket, "restore" | "lookup">,
  plan: GuardedPlan,
  known: {
    readonly own: readonly string[];
    redirected(): Promise<ReportedCalls>;
  },
  runner: Runner,
): Promise<Result<RestoreCounts, string>> {
  const sockets = await listSockets(runner);
  if (!sockets.ok) return sockets;
  const all = { sockets: sockets.value, ...(await known.redirected()), own: known.own };
  const { found, lost } = findUntracked(all, plan);
  const outcomes = found.map((one) => conntrack.restore(one));
  const restored = found.filter((_, at) => outcomes[at] === "created");
  if (outcomes.length > 0 && outcomes.every((outcome) => outcome === "refused"))
    return err("the kernel rejects new conntrack entries (is nf_conntrack_netlink missing?)");
  // No program waits on a closed socket, and it may be the agent's own.
  const untracked = lost.filter((one) => !one.socket.isClosed && conntrack.lookup(one) === "none");
  const older = untracked.length === 0 ? undefined : await readOlder(runner);
  if (older?.ok === false) return older;
  const unlisted = untracked.filter((one) => !older?.value.has(elementOf(one)));
  const halfOpen = await findHalfOpen(restored, runner);
  if (!halfOpen.ok) return halfOpen;
  const broken = [...unlisted.map(({ socket }) => socket), ...halfOpen.value];
  const cut = await resetSockets(broken, runner);
  return cut.ok ? ok({ redirected: restored.length, cut: broken.length }) : cut;
}

/**
 * Finds the clients whose agent reset its end after the search, but before their entry was
 * restored. That reset was dropped, so an idle client would wait for ever.
 */
async function findHalfOpen(
  restored: readonly TrackedConnection[],
  runner: Runner,
): Promise<Result<readonly SocketLine[], string>> {
  if (restored.length === 0) return ok([]);
  const sockets = await listSockets(runner);
  if (!sockets.ok) return sockets;
  const pairOf = ({ from, to }: Omit<Caller, "socket">): string => `${keyOf(from)} ${keyOf(to)}`;
  const open = new Map(sockets.value.map((socket) => [pairOf(endsOf(socket)), socket]));
  return ok(
    restored.flatMap(({ from, to, redirectedTo = to, seenFrom = from }) => {
      const client = open.get(pairOf({ from, to }));
      if (client === undefined || client.isClosed || client.hasPeerEnded) return [];
      return open.has(pairOf({ from: redirectedTo, to: seenFrom })) ? [] : [client];
    }),
  );
}
