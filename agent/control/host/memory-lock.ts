// Keeps the agent's code locked in memory, and warns if the host does not allow that.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import { callBlocking } from "#agent/os/process/blocking-calls.ts";

/** The kernel unmaps even locked pages when it splits a large folio, and may then evict them. */
const RENEW_EVERY_MS = 60_000;

export class MemoryLock implements Subsystem {
  readonly #task: PeriodicTask;
  warning: AgentWarning | undefined;

  constructor(deps: TaskDeps) {
    this.#task = new PeriodicTask({ everyMs: RENEW_EVERY_MS }, deps, async () => {
      const errno = await callBlocking("lockMappedFiles");
      const warning = errno === 0 ? undefined : warningOf(errno);
      if (warning !== undefined && this.warning === undefined)
        deps.log.warn(warning.message, { hint: warning.hint });
      this.warning = warning;
    });
  }

  /** Not earlier, so that a slow disk does not delay the start. A version may also load a library. */
  activated(): void {
    void this.#task.request();
  }

  stop(): void {
    this.#task.stop();
  }
}

const warningOf = (errno: number): AgentWarning => ({
  code: "memory_lock_failed",
  message: `cannot lock the agent's code in memory (errno ${errno}); a slow disk can stall traffic`,
  hint: "restart the agent with LimitMEMLOCK=512M, as in its systemd unit, or with CAP_IPC_LOCK",
});
