// Finds and resets connections to a declared port that predate its redirect, and so bypass the
// agent. The guard rejects only new inbound connections, so the existing ones continue until they
// end or are reset here.

import { unmapped } from "#agent/base/net/ip-text.ts";
import { formatListenAddress } from "#agent/base/net/listen-address.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { describeFailure } from "#agent/os/process/exec-error.ts";
import { readSockets, resetSockets } from "./sockets.ts";

export interface Bypass {
  /** The app's end and the client's, in ss(8) notation: `10.0.0.1:9080`, `[fd00::1]:9080`. */
  readonly app: string;
  readonly caller: string;
}

/** The ports to search. */
export interface GuardedPorts {
  readonly ports: readonly number[];
  /**
   * Listen addresses of other programs on these ports, which are ignored
   * (agent/base/net/listen-address.ts).
   */
  readonly portConflicts?: readonly string[] | undefined;
}

/**
 * Finds the bypasses in the output of ss. The agent's own connections do not count, nor does a
 * closed local client, which may be the agent.
 */
export function findBypasses(
  listed: string,
  { ports, portConflicts = [] }: GuardedPorts,
  agentUid: number,
): readonly Bypass[] {
  const sockets = readSockets(listed);
  const served = new Set(
    sockets.filter(({ isListening }) => isListening).map(({ local }) => portOf(local)),
  );
  const ofAgent = new Set(
    sockets
      .filter(({ uid, isClosed }) => uid === agentUid || isClosed)
      .map(({ local, peer }) => `${unmapped(local)} ${unmapped(peer)}`),
  );
  return sockets
    .filter(({ isListening, local, peer }) => {
      const port = portOf(local);
      // If nothing listens on the port, this is the local end of an outbound connection.
      if (isListening || !ports.includes(port) || !served.has(port)) return false;
      if (portConflicts.includes(formatListenAddress(addressOf(local), port))) return false;
      return !ofAgent.has(`${unmapped(peer)} ${unmapped(local)}`);
    })
    .map(({ local, peer }) => ({ app: local, caller: peer }));
}

const addressOf = (end: string): string => unmapped(end).replace(/:\d+$/, "").replace(/[[\]]/g, "");
const portOf = (end: string): number => Number(end.slice(end.lastIndexOf(":") + 1));

/**
 * Lists twice, because ss reads sockets one by one. One list can show the app's end of a new
 * connection without the agent's end.
 */
export async function listBypasses(
  guarded: GuardedPorts,
  agentUid: number,
  runner: Runner,
): Promise<Result<readonly Bypass[], string>> {
  const first = await listOnce(guarded, agentUid, runner);
  if (!first.ok || first.value.length === 0) return first;
  return stillAmong(first.value, await listOnce(guarded, agentUid, runner));
}

function stillAmong(
  earlier: readonly Bypass[],
  later: Result<readonly Bypass[], string>,
): Result<readonly Bypass[], string> {
  const keyOf = ({ app, caller }: Bypass): string => `${app} ${caller}`;
  const known = new Set(earlier.map(keyOf));
  return later.ok ? ok(later.value.filter((one) => known.has(keyOf(one)))) : later;
}

async function listOnce(
  guarded: GuardedPorts,
  agentUid: number,
  runner: Runner,
): Promise<Result<readonly Bypass[], string>> {
  const { ports } = guarded;
  if (ports.length === 0) return ok([]);
  const either = ports.flatMap((port) => [`sport = :${port}`, `dport = :${port}`]).join(" or ");
  const argv = ["ss", "-Htnae", `( ${either} )`];
  const result = await runner.run(argv);
  return result.code === 0
    ? ok(findBypasses(result.stdout, guarded, agentUid))
    : err(describeFailure(argv, result));
}

/**
 * Resets both ends and returns the connections that remain. A kernel without
 * CONFIG_INET_DIAG_DESTROY silently does nothing.
 */
export async function resetBypasses(
  guarded: GuardedPorts,
  agentUid: number,
  runner: Runner,
): Promise<Result<{ readonly cut: number; readonly left: readonly Bypass[] }, string>> {
  const found = await listBypasses(guarded, agentUid, runner);
  if (!found.ok || found.value.length === 0) return found.ok ? ok({ cut: 0, left: [] }) : found;
  const cut = await resetSockets(
    found.value.map(({ app, caller }) => ({ local: app, peer: caller })),
    runner,
  );
  if (!cut.ok) return cut;
  const left = stillAmong(found.value, await listOnce(guarded, agentUid, runner));
  return left.ok ? ok({ cut: found.value.length - left.value.length, left: left.value }) : left;
}
