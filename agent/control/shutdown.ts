// The agent's graceful shutdown: stops the subsystems, drains the connections, and then closes the
// admin listeners and threads. Before a restart, systemd stores the relays.
import type { Timers } from "../base/clock.ts";
import { OPEN_CONNECTIONS_SLOT, type Slots } from "../base/slots.ts";
import type { Notifier } from "../os/process/sd-notify.ts";
import { isUnitStopping } from "../os/process/unit-job.ts";
import type { Subsystems } from "./state/subsystem.ts";
import type { Components } from "./subsystems.ts";
import { MOVE_LIMIT_MS } from "./upgrade/relay-moves.ts";

export interface ShutdownDeps extends Components {
  readonly subsystems: Subsystems;
  readonly slots: Slots;
  readonly timers: Timers;
}

/** A thread that has not confirmed cutting its last connections within this time has stalled. */
const DRAIN_GRACE_MS = 1_000;
/** Additional time for pending writes to reach the disk. */
const STOP_GRACE_MS = 5_000;

export async function shutDown(drainTimeoutMs: number, deps: ShutdownDeps): Promise<void> {
  const { subsystems, systemd, threads, timers } = deps;
  const { generations, moves } = deps.upgrade;
  generations.older.detach("stop");
  const store = await storeForRestart(deps);
  const stopped = subsystems.stop();
  const drainMaxMs = drainTimeoutMs + (store ? MOVE_LIMIT_MS : 0) + DRAIN_GRACE_MS;
  systemd.stopping(drainMaxMs + STOP_GRACE_MS);
  const stalled = new Promise<void>((resolve) => timers.after(drainMaxMs, resolve));
  const drain = () => Promise.race([threads.drain(store && { sparesMovable: true }), stalled]);
  await Promise.all([store === undefined ? drain() : moves.store(drain, store), stopped]);
  systemd.end();
  deps.adminListeners.close();
  await generations.own.close();
  await threads.stop();
  await Promise.all([deps.pool.stop(), deps.logs.flush()]);
  await deps.files.pause();
}

/**
 * Returns the notifier for storing relays, or undefined if no process follows this one. An idle
 * agent skips the query to systemd.
 */
async function storeForRestart({
  notifier,
  upgrade,
  slots,
}: ShutdownDeps): Promise<Notifier | undefined> {
  if (notifier === undefined || upgrade.isReplaced) return undefined;
  const isIdle = slots.read(OPEN_CONNECTIONS_SLOT) === 0 && upgrade.moves.isEmpty;
  return isIdle || !(await isUnitStopping()) ? notifier : undefined;
}
