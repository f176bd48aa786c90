// Lists and resets this host's TCP sockets with ss(8).
import { err, ok, type Result } from "#agent/base/result.ts";
import type { ConnectionEnds, End } from "#agent/os/netlink/conntrack-socket.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { describeFailure } from "#agent/os/process/exec-error.ts";
import type { GuardPlan } from "#agent/redirect/plan/plan.ts";

export interface SocketLine {
  readonly isListening: boolean;
  /** Its program waits in connect(). */
  readonly isConnecting: boolean;
  /** Its program has closed it. The kernel may then report no owner. */
  readonly isClosed: boolean;
  /** It waits in its listener's accept queue. Older kernels then report root as its owner. */
  readonly isUnaccepted: boolean;
  /** It has received its peer's FIN. */
  readonly hasPeerEnded: boolean;
  readonly local: string;
  readonly peer: string;
  readonly uid: number;
  /** Its path. Empty: ss or the kernel does not report it. */
  readonly cgroup: string;
}

/** Lists connected sockets that match any of these ss filters. Without filters, it lists all. */
export async function listSockets(
  runner: Runner,
  filters: readonly string[] = [],
): Promise<Result<readonly SocketLine[], string>> {
  const argv = ["ss", "-Htnae", ...(filters.length === 0 ? [] : [`( ${filters.join(" or ")} )`])];
  const result = await runner.run(argv);
  return result.code === 0
    ? ok(readSockets(result.stdout).filter(({ isListening }) => !isListening))
    : err(describeFailure(argv, result));
}

/** Parses the output of `ss -Htnae`, skipping sockets in TIME-WAIT. */
export const readSockets = (listed: string): readonly SocketLine[] =>
  listed.split("\n").flatMap(readLine);

function readLine(line: string): SocketLine[] {
  const [state = "", , , local = "", peer = ""] = line.trim().split(/\s+/);
  if (peer === "" || state === "TIME-WAIT") return [];
  const uid = Number(/ uid:(\d+)/.exec(line)?.[1] ?? 0); // ss omits the uid for root
  const [isListening, isConnecting] = [state === "LISTEN", state === "SYN-SENT"];
  const hasFile = !/ ino:0\b/.test(line);
  const isClosed = /^(FIN-WAIT|CLOSING|LAST-ACK)/.test(state) && !hasFile;
  const isUnaccepted = /^(ESTAB|CLOSE-WAIT)$/.test(state) && !hasFile;
  const hasPeerEnded = /^(CLOSE-WAIT|LAST-ACK|CLOSING)$/.test(state);
  const cgroup = / cgroup:(\S+)/.exec(line)?.[1] ?? "";
  const ends = { local: bare(local), peer: bare(peer) };
  return [
    { isListening, isConnecting, isClosed, isUnaccepted, hasPeerEnded, ...ends, uid, cgroup },
  ];
}

/** Removes the interface that a socket is bound to. */
const bare = (end: string): string => end.replace(/%[^\]:]+/, "");

/** Parses ss(8) notation: `10.0.0.1:80`, `[fd00::1]:80`, `[::ffff:10.0.0.1]:80`. */
export function endOf(text: string): End {
  const at = text.lastIndexOf(":");
  const address = text.slice(0, at).replace(/^\[(?:::ffff:(?=[\d.]+\]))?(.*)\]$/, "$1");
  return { address, port: Number(text.slice(at + 1)) };
}

export const endsOf = ({ local, peer }: SocketLine): ConnectionEnds => ({
  from: endOf(local),
  to: endOf(peer),
});

/** Whether this is the agent's end of a redirected connection. */
export function isAtListener(socket: SocketLine, { agentUid, listenerPorts }: GuardPlan): boolean {
  const { address, port } = endOf(socket.local);
  // On these addresses, only the agent can have bound its ports.
  const isQueued = socket.isUnaccepted && (address === "127.0.0.1" || address === "::1");
  const isOfAgent = socket.uid === agentUid || isQueued;
  return isOfAgent && listenerPorts.some(([first, last]) => port >= first && port <= last);
}

export const keyOf = ({ address, port }: End): string => `${address} ${port}`;

/** Maximum sockets per filter expression. */
const RESETS_PER_COMMAND = 100;

/** Resets both ends, if the kernel supports it. */
export async function resetSockets(
  sockets: readonly Pick<SocketLine, "local" | "peer">[],
  runner: Runner,
): Promise<Result<void, string>> {
  for (let i = 0; i < sockets.length; i += RESETS_PER_COMMAND) {
    const filter = sockets
      .slice(i, i + RESETS_PER_COMMAND)
      .map(({ local, peer }) => `( src ${local} and dst ${peer} )`);
    const argv = ["ss", "-HKtn", "state", "connected", `( ${filter.join(" or ")} )`];
    const result = await runner.run(argv);
    if (result.code !== 0) return err(describeFailure(argv, result));
  }
  return ok(undefined);
}
