// Reopens TCP listeners that another program has destroyed, as `ss -K` does. Such a socket keeps its
// address and options, so listen() restores it for every process and epoll set that has it.
import { SLACK_MS } from "#agent/base/clock.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { readAddress, readPort, SOCKADDR_BYTES } from "#agent/os/loop/address.ts";
import type { Scratch } from "#agent/os/loop/shared-socket.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import { errnoReader } from "#agent/os/sys/ffi.ts";
import {
  errnoName,
  openLibc,
  SO_ERROR,
  SOL_SOCKET,
  SOL_TCP,
  TCP_INFO,
} from "#agent/os/sys/libc.ts";
import { BACKLOG, mainScratch } from "./listening-socket.ts";

/** The runtime reports no error of its TLS listener, so this polls. */
const CHECK_EVERY_MS = 5_000;
/** Exceeds the time that a successor has for its start. */
const PAUSE_MS = 60_000;
const TCP_CLOSE = 7;
const LENGTH_AT = 64;

/** The defaults are those of the main thread. */
interface ListenerRepairConfig {
  readonly backlog?: number;
  readonly scratch?: Scratch;
}

export interface ListenerRepairDeps extends TaskDeps {
  sockets(): readonly NamedDescriptor[];
  onReopened?(socket: NamedDescriptor): void;
}

export class ListenerRepair {
  readonly #config: ListenerRepairConfig;
  readonly #deps: ListenerRepairDeps;
  readonly #task: PeriodicTask;

  constructor(config: ListenerRepairConfig, deps: ListenerRepairDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#task = new PeriodicTask({ everyMs: CHECK_EVERY_MS, slackMs: SLACK_MS }, deps, () =>
      this.#check(),
    );
    this.#task.start();
  }

  stop(): void {
    this.#task.stop();
  }

  /** Call it before an upgrade, because the successor shuts down the listeners that it does not need. */
  pause(): void {
    this.#task.schedule(PAUSE_MS);
  }

  #check(): void {
    const { backlog = BACKLOG, scratch = mainScratch() } = this.#config;
    const { log } = this.#deps;
    for (const socket of this.#deps.sockets()) {
      const at = addressIfDestroyed(scratch, socket.fd);
      if (at === undefined) continue;
      const reopened = listenAgain(scratch, socket.fd, backlog);
      if (!reopened.ok) {
        const facts = { ...at, reason: reopened.error };
        log.error("failed to reopen a destroyed listener; free its port", facts);
        continue;
      }
      log.warn("reopened a listener that another program destroyed", at);
      this.#deps.onReopened?.(socket);
    }
  }
}

/** Undefined unless it is a TCP socket that neither listens nor has a connection. */
function addressIfDestroyed({ arena, at }: Scratch, fd: number) {
  const [libc, value] = [openLibc(), arena.base + at];
  arena.words[(at + LENGTH_AT) >> 2] = 1; // tcpi_state
  const isTcp = libc.getsockopt(fd, SOL_TCP, TCP_INFO, value, value + LENGTH_AT) === 0;
  if (!isTcp || arena.bytes[at] !== TCP_CLOSE) return undefined;
  arena.words[(at + LENGTH_AT) >> 2] = SOCKADDR_BYTES;
  libc.getsockname(fd, value, value + LENGTH_AT);
  return { address: readAddress(arena.bytes, at), port: readPort(arena.bytes, at) };
}

/** Fails with the errno's name if another socket has taken the port. */
function listenAgain({ arena, at }: Scratch, fd: number, backlog: number): Result<void, string> {
  const [libc, value, errno] = [openLibc(), arena.base + at, errnoReader()];
  // AF_UNSPEC clears the socket's shutdown flags, which accepted sockets would inherit.
  arena.bytes.fill(0, at, at + 16);
  libc.connect(fd, value, 16);
  arena.words[(at + LENGTH_AT) >> 2] = 4;
  libc.getsockopt(fd, SOL_SOCKET, SO_ERROR, value, value + LENGTH_AT); // clears the error
  return libc.listen(fd, backlog) === 0 ? ok(undefined) : err(errnoName(errno()));
}
