// Reopens TCP listeners that another program has destroyed, as `ss -K` does. Such a socket keeps its
// address and options, so listen() restores it for every process and epoll set that has it.
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { isTcpClosed, listenAgain, localEnd } from "#agent/os/loop/socket.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import { errnoName } from "#agent/os/sys/libc.ts";
import { notifierOf } from "./listener-store.ts";

/** The runtime reports no error of its TLS listener, so this polls. */
const CHECK_EVERY_MS = 5_000;
/** Exceeds the time that a successor has for its start. */
const PAUSE_MS = 60_000;

export interface ListenerRepairDeps {
  readonly loop: Loop;
  readonly log: Log;
  sockets(): readonly NamedDescriptor[];
}

export class ListenerRepair {
  readonly #notifySocket: string | undefined;
  readonly #deps: ListenerRepairDeps;
  readonly #task: PeriodicTask;

  constructor(config: { readonly notifySocket: string | undefined }, deps: ListenerRepairDeps) {
    this.#notifySocket = config.notifySocket;
    this.#deps = deps;
    const timers = deps.loop.wheel;
    this.#task = new PeriodicTask({ everyMs: CHECK_EVERY_MS }, { ...deps, timers }, () =>
      this.#check(),
    );
    this.#task.start();
  }

  /** Call it before an upgrade, because the successor shuts down the listeners that it does not need. */
  pause(): void {
    this.#task.schedule(PAUSE_MS);
  }

  #check(): void {
    const { loop, log } = this.#deps;
    for (const { fd, name } of this.#deps.sockets()) {
      if (!isTcpClosed(loop, fd)) continue;
      const { address, port } = localEnd(loop, fd);
      if (!listenAgain(loop, fd)) {
        const reason = errnoName(loop.errno());
        log.error("failed to reopen a destroyed listener; free its port", {
          address,
          port,
          reason,
        });
        continue;
      }
      log.warn("reopened a listener that another program destroyed", { address, port });
      // systemd has dropped its copy.
      if (this.#notifySocket !== undefined)
        notifierOf(loop, this.#notifySocket).notify(["FDSTORE=1", `FDNAME=${name}`], fd);
    }
  }
}
