// The agent's graceful shutdown: fails readiness, keeps serving for the shutdown delay, stops the
// subsystems, drains the connections, and then closes the admin listeners and threads. Before a
// restart, systemd stores the relays.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { GATEWAY_SHUTDOWN_DELAY_MS } from "#agent/api/session/admin.ts";
import { sleep, type Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { type Slots, STOPPING_SLOT } from "#agent/base/slots.ts";
import type { Notifier } from "#agent/os/process/sd-notify.ts";
import { isUnitStopping } from "#agent/os/process/unit-job.ts";
import { hasExportedPort } from "#agent/policy/local-workload.ts";
import type { Subsystems } from "./state/subsystem.ts";
import type { Components } from "./subsystems.ts";
import { MOVE_LIMIT_MS } from "./upgrade/relay-moves.ts";

export interface ShutdownDeps extends Components {
  readonly subsystems: Subsystems;
  readonly slots: Slots;
  readonly timers: Timers;
  readonly log: Log;
}

/** A thread that has not confirmed cutting its last connections within this time has stalled. */
const DRAIN_GRACE_MS = 1_000;
/** Additional time for pending writes to reach the disk. */
const STOP_GRACE_MS = 5_000;

export async function shutDown(options: AgentOptions, deps: ShutdownDeps): Promise<void> {
  const { drainTimeoutMs } = options;
  const { subsystems, systemd, threads, timers } = deps;
  const { generations, moves } = deps.upgrade;
  subsystems.isStopping = true;
  await delayShutdown(options, deps);
  generations.older.detach("stop");
  const store = await storeForRestart(deps);
  subsystems.isRestarting = store !== undefined;
  const stopped = subsystems.stop();
  const drainMaxMs = drainTimeoutMs + (store ? MOVE_LIMIT_MS : 0) + DRAIN_GRACE_MS;
  systemd.stopping(drainMaxMs + STOP_GRACE_MS);
  const stalled = sleep(timers, drainMaxMs);
  const drain = () => Promise.race([threads.drain(store && { sparesMovable: true }), stalled]);
  await Promise.all([store === undefined ? drain() : moves.store(drain, store), stopped]);
  if (deps.upgrade.isReplaced) await Promise.race([moves.untilPassedOn(), stalled]);
  systemd.end();
  deps.adminListeners.close();
  await deps.callStore.store();
  await generations.own.close();
  await threads.stop();
  deps.pool.close();
  await Promise.all([deps.audit.close(), deps.logs.flush()]);
  await deps.files.pause();
}

/** Gives load balancers and Istio time to stop using this host, while the ports still accept. */
async function delayShutdown(
  { shutdownDelayMs }: AgentOptions,
  { control, upgrade, systemd, timers, log, pool, slots }: ShutdownDeps,
): Promise<void> {
  const { gateways = [], workloads = [] } = control()?.applier.snapshot ?? {};
  const hasExports = workloads.some(hasExportedPort);
  const delayMs =
    shutdownDelayMs ?? (gateways.length > 0 || hasExports ? GATEWAY_SHUTDOWN_DELAY_MS : 0);
  if (delayMs === 0 || upgrade.isReplaced) return; // an old process has no listeners
  log.info("shutting down after a delay; readiness now fails", { seconds: delayMs / 1_000 });
  systemd.stopping(delayMs + STOP_GRACE_MS);
  if (hasExports) {
    pool.leave(); // the config server then removes this host from the clusters' endpoints
    slots.write(STOPPING_SLOT, 1);
  }
  await sleep(timers, delayMs);
}

/** Returns the notifier for storing relays, or undefined if no process follows this one. */
async function storeForRestart({ notifier, upgrade }: ShutdownDeps): Promise<Notifier | undefined> {
  if (notifier === undefined || upgrade.isReplaced) return undefined;
  return (await isUnitStopping()) ? undefined : notifier;
}
