// Warns about the undeclared listeners of this host's STRICT workloads.

import type { AgentWarning } from "#agent/api/session/admin.ts";
import { SLACK_MS } from "#agent/base/clock.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { Listening } from "#agent/os/host/listening.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { HostView } from "#agent/redirect/port-conflict-watcher.ts";
import { type HostOwners, ownersInOrder } from "#agent/redirect/redirect-input.ts";
import { EPHEMERAL_FIRST, findUndeclaredListeners } from "#agent/redirect/undeclared-listeners.ts";

const POLL = { everyMs: 2_000, slackMs: SLACK_MS };
const NAMED_MAX = 12;
const below = (size: number) => ({ size, has: (port: number) => port < size });
const WATCHED = { tcp: below(65_536), udp: below(EPHEMERAL_FIRST) };

interface ListenerWarningsDeps extends TaskDeps {
  readonly host: Pick<HostView, "listeningText" | "list">;
  readonly owners: HostOwners;
}

export class ListenerWarnings implements Subsystem {
  warnings: readonly AgentWarning[] = [];
  readonly #deps: ListenerWarningsDeps;
  readonly #task: PeriodicTask;
  /** Undefined while no workload is STRICT. */
  #snapshot: Snapshot | undefined;
  #fingerprint = "";
  #sockets: readonly Listening[] = [];
  #isPaused = false;

  constructor(deps: ListenerWarningsDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask(POLL, deps, () => this.#poll());
  }

  activated(snapshot: Snapshot): void {
    const hasStrict = snapshot.workloads.some(({ mtlsByPort }) => mtlsByPort !== undefined);
    this.#snapshot = hasStrict ? snapshot : undefined;
    this.#update();
    this.#schedule();
  }

  pause(): void {
    this.#isPaused = true;
    this.#schedule();
  }

  resume(): void {
    this.#isPaused = false;
    this.#schedule();
  }

  stop(): void {
    this.pause();
  }

  #schedule(): void {
    if (this.#isPaused || this.#snapshot === undefined) this.#task.stop();
    else this.#task.start();
  }

  async #poll(): Promise<void> {
    const fingerprint = this.#deps.host.listeningText(WATCHED);
    if (fingerprint === this.#fingerprint) return;
    const listed = await this.#deps.host.list();
    if (!listed.ok) return; // the next poll tries again
    [this.#fingerprint, this.#sockets] = [fingerprint, listed.value];
    this.#update();
  }

  #update(): void {
    const snapshot = this.#snapshot;
    const owners = snapshot
      ? ownersInOrder(snapshot, this.#deps.owners, process.getuid?.() ?? 0)
      : [];
    const found = findUndeclaredListeners(snapshot?.workloads ?? [], owners, this.#sockets);
    this.warnings = [...found].map(([workload, ports]) => ({
      code: "undeclared_listeners",
      message: `workload ${workload} is STRICT, but no mTLS or policy protects its undeclared listeners: ${formatList([...ports], NAMED_MAX)}`,
      hint: "add them to the Workload's `services` or `dynamicPorts` (only TCP), or bind them to 127.0.0.1",
    }));
  }
}
