// Wires both sides of the old-process protocol (ADR 80). An agent first supervises older processes.
// After its own upgrade, it takes its configuration from its successor.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { err, ok } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { reasonsOf } from "#agent/control/config/applier.ts";
import type { Control } from "#agent/control/control.ts";
import type { GossipPool } from "#agent/control/gossip/gossip-pool.ts";
import type { CallStore } from "#agent/control/supervisor/call-store.ts";
import type { DataThreads } from "#agent/control/supervisor/data-threads.ts";
import { namesIn } from "#agent/io/host-files.ts";
import { connectForLines, listenForLines } from "#agent/os/files/line-socket.ts";
import { signalProcess } from "#agent/os/process/builds.ts";
import { LimitCounters, type LimitCountersDeps } from "./limit-usage.ts";
import { pidOfSocket, socketDirectory, socketPath } from "./old-process-messages.ts";
import { OldProcesses } from "./old-processes.ts";
import { ReplacedProcess } from "./replaced-process.ts";

export interface GenerationsDeps
  extends Pick<LimitCountersDeps, "slots" | "callerSlots">,
    RuntimeDeps {
  readonly threads: DataThreads;
  readonly pool: Pick<GossipPool, "health" | "useHealth">;
  readonly callStore: Pick<CallStore, "add" | "take">;
  /** Undefined while the agent starts. */
  control(): Control | undefined;
  build(): string;
  readonly isManaged: boolean;
}

export interface Generations {
  readonly older: OldProcesses;
  readonly own: ReplacedProcess;
}

export function makeGenerations(options: AgentOptions, deps: GenerationsDeps): Generations {
  const { adminSocket, upgradeProcessesMax: processesMax } = options;
  const { threads, control, log, isManaged } = deps;
  const usage = new LimitCounters({
    ...deps,
    snapshot: () => control()?.applier.snapshot,
    slotKeys: () => control()?.applier.slotKeys ?? [],
  });
  const older = new OldProcesses(
    { processesMax },
    {
      ...deps,
      usage,
      pids: () => namesIn(socketDirectory(adminSocket)).flatMap((name) => pidOfSocket(name) ?? []),
      connect: (pid, events) => connectForLines(socketPath(adminSocket, pid), events),
      kill: (pid) => void signalProcess(pid, "SIGKILL"),
      onCalls: (calls) => deps.callStore.add(calls),
      state: () => ({
        keys: threads.keys,
        revoked: threads.revoked,
        sources: control()?.applier.sources,
        accessLog: threads.accessLog ?? options.accessLog,
        health: { ...deps.pool.health, own: threads.ownReadiness },
      }),
    },
  );
  const own = new ReplacedProcess(
    { isManaged },
    {
      ...deps,
      usage,
      listen: (accept) =>
        listenForLines(socketPath(adminSocket, process.pid), accept, ({ message }) =>
          log.warn("cannot open the socket for the next agent", { reason: message }),
        ),
      useKeys: (keys) => control()?.useKeys(keys),
      useVersion: async (sources) => {
        const applied = await control()?.applier.applyFromSuccessor(sources);
        return applied?.ok === false ? err(reasonsOf(applied.error).join("; ")) : ok(undefined);
      },
      useRevoked: (ids) => void threads.setRevoked(ids),
      useAccessLog: (mode) => threads.setAccessLog(mode),
      useHealth: (health) => {
        deps.pool.useHealth(health);
        threads.setOwnReadiness(health.own ?? {});
      },
      cut: () => threads.cut(),
      redirectedCalls: () => threads.redirectedCalls(),
      series: () => threads.growingSeries,
      takeCalls: () => deps.callStore.take(),
      facts: () => ({ build: deps.build(), residentBytes: process.memoryUsage.rss() }),
    },
  );
  return { older, own };
}
