// Implements `apply --wait`: polls until every connected agent runs the applied version and has
// stored it. It fails if an agent rejects the version or cannot store it. While a config server does
// not respond, a host without a known session may be connected to it, and counts as late.
import type { HostStatus, MeshStatus } from "#agent/api/operator/operator-api.ts";
import type { MembersResponse } from "#agent/api/session/gossip.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";

export const DEFAULT_WAIT_MS = 30_000;
const POLL_MS = 50;
const NAMES_MAX = 10;
/** Agents replace their sessions routinely, so a host counts as disconnected only after this time. */
const RECONNECT_GRACE_MS = 2_000;

export interface Arrival {
  readonly agents: number;
  readonly tookMs: number;
  /** Hosts without a session. They receive the version when they reconnect. */
  readonly disconnected: readonly string[];
  /** See MeshStatus. Every host was connected to a server that responded. */
  readonly missing: readonly string[];
}

export async function waitForAgents(
  client: { status(): Promise<Omit<MeshStatus, "problems">> },
  version: number,
  timeoutMs: number,
  terminal: Pick<Terminal, "nowMs" | "sleep">,
): Promise<Arrival> {
  const startedMs = terminal.nowMs();
  const lastConnectedMs = new Map<string, number>();
  /** The server closes the session of an agent that is too slow. Gossip may then miss it too. */
  let late: readonly HostStatus[] = [];
  for (;;) {
    const { hosts, missing = [] } = await client.status();
    const tookMs = terminal.nowMs() - startedMs;
    const connected = hosts.filter((host) => host.isConnected);
    const refusing = connected.filter((host) => (host.nack?.version ?? -1) >= version);
    if (refusing.length > 0) throw refused(refusing, version);
    const isUnstored = (host: HostStatus): boolean => (host.unstoredFrom ?? Infinity) <= version;
    const wasLate = new Set(late.map(({ name }) => name));
    late = hosts.filter((host) =>
      host.isConnected
        ? (host.ackedVersion ?? -1) < version || (isUnstored(host) && !hasWriteFailed(host))
        : wasLate.has(host.name),
    );
    const disconnected = hosts.filter((host) => !host.isConnected).map((host) => host.name);
    const unknown = missing.length === 0 ? [] : disconnected.filter((name) => !wasLate.has(name));
    for (const { name } of connected) lastConnectedMs.set(name, tookMs);
    const mayReconnect = (name: string): boolean =>
      tookMs < Math.min(timeoutMs, (lastConnectedMs.get(name) ?? 0) + RECONNECT_GRACE_MS);
    if (late.length + unknown.length === 0 && !disconnected.some(mayReconnect)) {
      const unstored = connected.filter(isUnstored);
      if (unstored.length > 0) throw notStored(unstored, version);
      return { agents: connected.length, tookMs, disconnected, missing };
    }
    if (tookMs >= timeoutMs)
      throw new CommandFailure(
        [
          `after ${tookMs} ms not on version ${version}: ${[...late.map((h) => h.name), ...unknown.map((name) => `${name} (unknown)`)].join(", ")}`,
          ...missing,
        ],
        "the change is stored and will still be delivered; `meshctl status` shows each host's version",
      );
    await terminal.sleep(POLL_MS);
  }
}

interface DeliveryRoutes {
  readonly status: { $get(): Promise<Omit<MeshStatus, "problems">> };
  readonly members: { $get(): Promise<MembersResponse> };
}

/**
 * For commands that report an effect on traffic. Like waitForAgents(), but also waits for agents that
 * run without a session, and warns of the hosts that are down. `version` defaults to the latest.
 */
export async function waitForDelivery(
  { v1 }: { readonly v1: DeliveryRoutes },
  terminal: Pick<Terminal, "nowMs" | "sleep" | "err">,
  { version, timeoutMs = DEFAULT_WAIT_MS }: { version?: number; timeoutMs?: number } = {},
): Promise<Arrival> {
  const status = () => v1.status.$get();
  const awaited = version ?? (await status()).version;
  const startMs = terminal.nowMs();
  const untilMs = startMs + timeoutMs;
  for (let shown = ""; ; await terminal.sleep(POLL_MS)) {
    const arrived = await waitForAgents({ status }, awaited, timeoutMs, terminal);
    const { disconnected } = arrived;
    const arrival = { ...arrived, tookMs: terminal.nowMs() - startMs };
    if (disconnected.length === 0) return arrival;
    const { members } = await v1.members.$get();
    const alive = new Set(
      members.flatMap((member) => (member.status === "alive" && !member.isDown ? member.name : [])),
    );
    const running = disconnected.filter((name) => alive.has(name));
    if (running.length === 0) {
      terminal.err(`warning: ${DISCONNECTED_TEXT}: ${formatList(disconnected, NAMES_MAX)}`);
      return arrival;
    }
    const reason = `these agents run without a config server: ${formatList(running, NAMES_MAX)}`;
    if (terminal.nowMs() >= untilMs)
      throw new CommandFailure(
        `timeout after ${timeoutMs / 1_000}s: ${reason}`,
        "the change is stored, but not in effect there: run `meshctl check` on these hosts",
      );
    if (reason !== shown) terminal.err(`waiting: ${reason}`);
    shown = reason;
  }
}

function refused(hosts: readonly HostStatus[], version: number): CommandFailure {
  const reasons = hosts.map((host) => `  ${host.name}: ${host.nack?.reasons.join("; ") ?? ""}`);
  return new CommandFailure(
    [`refused version ${version} and still run the one before:`, ...reasons],
    "correct the resources and apply again, or upgrade those agents",
  );
}

/** See StorageReport. Another file's problem says nothing about the version. */
const hasWriteFailed = ({ unstoredFrom, storageProblem }: HostStatus): boolean =>
  unstoredFrom === 0 && storageProblem !== undefined;

function notStored(hosts: readonly HostStatus[], version: number): CommandFailure {
  const reasons = hosts.map((host) => `  ${host.name}: ${host.storageProblem ?? ""}`);
  return new CommandFailure(
    [`version ${version} is enforced, but not stored on these hosts:`, ...reasons],
    "repair their disks; the agents retry by themselves. Until then, an agent that restarts without a server runs an older version",
  );
}

/** `apply --wait` prints this phrase, and the demo's checks look for it. */
export const DISCONNECTED_TEXT = "these hosts are disconnected and get it when they reconnect";
