// Keeps the conntrack entries of half-closed connections for as long as their sockets exist. After
// a FIN, conntrack forgets a silent connection within 30 to 120 s, and the redirect ends with it.
// Keepalive would not do: the kernel sends no probe while it has unacknowledged data (ADR 136).
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import { readText } from "#agent/io/host-files.ts";
import { ConntrackSocket } from "#agent/os/netlink/conntrack-socket.ts";
import { HalfClosedSockets } from "#agent/os/netlink/half-closed-sockets.ts";
import type { GuardPlan } from "./plan/plan.ts";

/** The shortest of the kernel's default timeouts after a FIN. */
const LAST_ACK_SECONDS = 30;
/** Outlasts a restart of the agent. */
const REFRESHED_SECONDS = 120;

interface ConntrackRefreshDeps extends TaskDeps {
  /** Undefined while there is no redirect. */
  guard(): GuardPlan | undefined;
}

export class ConntrackRefresh {
  readonly #deps: ConntrackRefreshDeps;
  readonly #sockets = new HalfClosedSockets();
  readonly #conntrack = new ConntrackSocket();
  readonly #task: PeriodicTask;

  constructor(deps: ConntrackRefreshDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask({}, deps, () => this.#refresh());
  }

  /** Does nothing if it is running. It begins at once, because a predecessor's turn may be due. */
  start(): void {
    this.#task.start(0);
  }

  stop(): void {
    this.#task.stop();
  }

  async #refresh(): Promise<void> {
    const guard = this.#deps.guard();
    if (guard !== undefined) {
      // The agent's connection to an app needs its entry too, which is in a zone of its own.
      const appPorts = new Set([...guard.tcpPorts, ...guard.openPorts]);
      await this.#sockets.list((at, from) => {
        const isListener = guard.listenerPorts.some(
          ([min, max]) => at.port >= min && at.port <= max,
        );
        if (isListener || appPorts.has(at.port))
          this.#conntrack.refresh({ at, from }, REFRESHED_SECONDS);
      });
    }
    const timeoutMs =
      1_000 *
      Math.min(LAST_ACK_SECONDS, ...["fin_wait", "close_wait", "last_ack"].map(timeoutSeconds));
    this.#task.schedule(timeoutMs * 0.75, timeoutMs / 20);
  }
}

function timeoutSeconds(state: string): number {
  const text = readText(`/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_${state}`);
  if (text === undefined) return LAST_ACK_SECONDS; // conntrack is not loaded yet
  return Math.max(1, Number(text));
}
