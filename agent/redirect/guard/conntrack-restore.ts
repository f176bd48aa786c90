// Restores lost conntrack entries of redirected connections. After `conntrack -F`, or when an idle
// connection outlives conntrack's timeout, the kernel stops redirecting its packets. They would
// bypass the agent in plaintext, so the guard drops them. The agent finds these connections in the
// kernel's socket table and recreates their entries. The senders retransmit, and the connections
// continue.
//
// Connections to different destinations may have the same source port. They would collide after the
// redirect, so the kernel changes the port of the later one. The agent's threads remember each
// original destination.
import { err, ok, type Result } from "../../base/result.ts";
import type { ConntrackSocket, End, TrackedConnection } from "../../os/netlink/conntrack-socket.ts";
import type { Runner } from "../../os/process/exec.ts";
import { describeFailure } from "../../os/process/exec-error.ts";
import type { RedirectedCall, ReportedCalls } from "../../os/tcp/original-destinations.ts";
import type { GuardPlan, RedirectPlan } from "../plan/plan.ts";
import { readSockets, resetSockets, type SocketLine } from "./bypasses.ts";

/**
 * `calls` come from this agent's threads. A process that is being replaced has further connections.
 */
export interface KnownConnections extends ReportedCalls {
  /** Output of `ss -Htnae`. */
  readonly listed: string;
  /** This host's addresses. */
  readonly own: readonly string[];
}

export interface UntrackedConnections {
  readonly found: readonly TrackedConnection[];
  /** Connections that may be redirected, but whose agent-side socket is gone or ambiguous. */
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
 * connection is a socket of the agent. A connection without one predates its port's declaration and
 * continues unchanged. Until all threads have replied, only connections that a thread has reported
 * are handled. The others retransmit, which triggers another search.
 */
export function findUntracked(known: KnownConnections, plan: GuardedPlan): UntrackedConnections {
  const sockets = readSockets(known.listed).filter(({ isListening }) => !isListening);
  const callers = sockets
    // A connecting socket has no agent-side end yet, but does not predate the redirect. Its SYN may
    // be waiting for the agent's verdict.
    .filter(({ uid, isConnecting }) => uid !== plan.guard.agentUid && !isConnecting)
    .map((socket) => ({ from: endOf(socket.local), to: endOf(socket.peer), socket }));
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
  const alone: Caller[] = [];
  for (const [from, those] of callersBy) {
    const guarded = those.filter(isGuarded);
    const likely = guarded.length > 0 ? guarded : those;
    const [end, ...more] = endsBy.get(from) ?? [];
    if (end === undefined) alone.push(...guarded);
    else if (more.length + likely.length > 1) lost.push(...likely);
    else found.push(...likely.map((one) => ({ ...one, redirectedTo: end.at })));
  }
  // A stray end belongs to a client whose port was changed. That client seems to predate the
  // redirect, and would continue in plaintext.
  const strays = ends.filter((end) => !callersBy.has(fromOf(end)));
  const ambiguous = new Set(strays.map(({ from }) => from.address));
  // So does a client whose connection the agent has closed, because the agent's socket and the
  // conntrack entry expire a minute later.
  for (const caller of alone)
    if (ambiguous.has(caller.from.address) || caller.socket.hasPeerEnded) lost.push(caller);
    else found.push({ ...caller, redirectedTo: undefined });
  return { found, lost };
}

function guardedBy({ guard, endpoints }: GuardedPlan, own: readonly string[]) {
  const guarded = new Set(endpoints.map(([address, port]) => keyOf({ address, port })));
  return ({ to }: Caller): boolean =>
    guarded.has(keyOf(to)) || (guard.tcpPorts.includes(to.port) && own.includes(to.address));
}

function isAtListener(socket: SocketLine, { agentUid, listenerPorts }: GuardPlan): boolean {
  const { address, port } = endOf(socket.local);
  // On these addresses, only the agent can have bound its ports.
  const isQueued = socket.isUnaccepted && (address === "127.0.0.1" || address === "::1");
  const isOfAgent = socket.uid === agentUid || isQueued;
  return isOfAgent && listenerPorts.some(([first, last]) => port >= first && port <= last);
}

const keyOf = ({ address, port }: End): string => `${address} ${port}`;
const fromOf = ({ from }: Pick<Caller, "from">): string => keyOf(from);
/** A key shared by all connections from one address to one destination. */
const pathKeyOf = ({ from, to }: Omit<Caller, "socket">): string => `${from.address} ${keyOf(to)}`;

/** Parses ss(8) notation: `10.0.0.1:80`, `[fd00::1]:80`, `[::ffff:10.0.0.1]:80`. */
function endOf(text: string): End {
  const at = text.lastIndexOf(":");
  const address = text.slice(0, at).replace(/^\[(?:::ffff:(?=[\d.]+\]))?(.*)\]$/, "$1");
  return { address, port: Number(text.slice(at + 1)) };
}

export interface RestoreCounts {
  /** Number of redirected connections that were restored. */
  readonly redirected: number;
  /** Number of connections that were reset, so that their clients reconnect. */
  readonly cut: number;
}

export async function restoreConntrackEntries(
  conntrack: Pick<ConntrackSocket, "restore" | "has">,
  plan: GuardedPlan,
  known: {
    readonly own: readonly string[];
    redirected(): Promise<ReportedCalls>;
  },
  runner: Runner,
): Promise<Result<RestoreCounts, string>> {
  const search = async (): Promise<Result<UntrackedConnections, string>> => {
    const argv = ["ss", "-Htnae"];
    const result = await runner.run(argv);
    if (result.code !== 0) return err(describeFailure(argv, result));
    return ok(
      findUntracked({ listed: result.stdout, ...(await known.redirected()), own: known.own }, plan),
    );
  };
  const seen = await search();
  if (!seen.ok) return seen;
  const { found, lost } = seen.value;
  const outcomes = found.filter((one) => !isOlder(one)).map((one) => conntrack.restore(one));
  const redirected = outcomes.filter((outcome) => outcome === "created").length;
  const older = await stillOlder(
    found.filter((one) => isOlder(one) && !conntrack.has(one)),
    search,
  );
  if (!older.ok) return older;
  outcomes.push(...older.value.map((one) => conntrack.restore(one)));
  if (outcomes.length > 0 && outcomes.every((outcome) => outcome === "refused"))
    return err("the kernel rejects new conntrack entries (is nf_conntrack_netlink missing?)");
  const untracked = lost.filter((caller) => !conntrack.has(caller));
  const cut = await resetSockets(
    untracked.map(({ socket }) => socket),
    runner,
  );
  return cut.ok ? ok({ redirected, cut: untracked.length }) : cut;
}

const isOlder = ({ redirectedTo }: TrackedConnection): boolean => redirectedTo === undefined;

/**
 * A connection that predates the redirect continues in plaintext, so two listings must agree on it.
 * ss reads sockets one by one, so one listing can miss the agent's end of a connection that starts
 * or ends meanwhile.
 */
async function stillOlder(
  earlier: readonly TrackedConnection[],
  search: () => Promise<Result<UntrackedConnections, string>>,
): Promise<Result<readonly TrackedConnection[], string>> {
  if (earlier.length === 0) return ok([]);
  const later = await search();
  if (!later.ok) return later;
  const endsOf = ({ from, to }: TrackedConnection): string => `${keyOf(from)} ${keyOf(to)}`;
  const known = new Set(earlier.map(endsOf));
  return ok(later.value.found.filter((one) => isOlder(one) && known.has(endsOf(one))));
}
