// A systemd service of Type=notify with Restart=always, a watchdog and a file descriptor store, as
// in systemd/. See systemd.service(5) and sd_notify(3).
import type { Timer } from "#agent/base/clock.ts";
import { EPOLLERR, EPOLLHUP } from "#agent/os/sys/libc.ts";
import { UnixSocket } from "./datagrams.ts";
import type { Machine } from "./machine.ts";
import type { OpenFile } from "./open-file.ts";
import type { Process, ProcessOptions } from "./process.ts";
import type { Message } from "./socket.ts";

const START_TIMEOUT_MS = 30_000;
const STOP_TIMEOUT_MS = 20_000;
const RESTART_PREVENT_EXIT_STATUS = 2;

export interface Unit extends Pick<ProcessOptions, "uid" | "output"> {
  readonly name: string;
  readonly restartMs: number;
  readonly watchdogMs: number;
  argv(): readonly string[];
  main(): unknown;
}

export class Service {
  main: Process | undefined;
  isReady = false;
  readonly #machine: Machine;
  readonly #unit: Unit;
  readonly #stored = new Map<OpenFile, string>();
  #timer: Timer | undefined;

  constructor(machine: Machine, unit: Unit) {
    this.#machine = machine;
    this.#unit = unit;
  }

  get processes(): Process[] {
    return [...this.#machine.processes.values()].filter(
      (one) => one.options.cgroup === this.#unit.name,
    );
  }

  /** `systemctl enable --now`. */
  enable(): void {
    this.#machine.units.add(this.#start);
    this.#machine.onPowerOff.add(this.#deactivate);
    this.#start();
  }

  /** `systemctl disable --now`. */
  disable(): void {
    this.#machine.units.delete(this.#start);
    if (this.main === undefined) this.#deactivate();
    else this.restart();
  }

  restart(): void {
    this.isReady = false;
    if (this.main === undefined) return;
    this.#killAfter(STOP_TIMEOUT_MS);
    this.main.kill("SIGTERM");
  }

  readonly #start = (): void => {
    const machine = this.#machine;
    if (this.main !== undefined || !machine.isOn || !machine.units.has(this.#start)) return;
    const { name, uid, output, watchdogMs, argv, main } = this.#unit;
    const env = {
      NOTIFY_SOCKET: this.#listen(`/run/${name}.notify`),
      WATCHDOG_USEC: `${watchdogMs * 1_000}`,
      LISTEN_FDS: `${this.#stored.size}`,
      LISTEN_FDNAMES: [...this.#stored.values()].join(":"),
    };
    const files = [...this.#stored.keys()];
    const process = machine.spawn({ argv: argv(), uid, output, env, files, cgroup: name }, main);
    process.env["LISTEN_PID"] = `${process.pid}`;
    this.#supervise(process);
    this.#killAfter(START_TIMEOUT_MS);
  };

  /** An inactive unit has no pending restart and no stored descriptors. */
  readonly #deactivate = (): void => {
    this.#timer?.cancel();
    for (const file of this.#stored.keys()) this.#forget(file);
  };

  #listen(address: string): string {
    const socket = new UnixSocket(this.#machine, 0);
    socket.bind({ address, port: 0 }); // after a restart, the first socket stays
    socket.watchers.add(() => this.#onNotify(socket.receive(4_096) as Message));
    return address;
  }

  #supervise(process: Process | undefined): void {
    this.main = process ?? this.main;
    process?.once("exit", (status) => {
      if (this.main !== process) return;
      this.main = undefined;
      this.isReady = false;
      this.#timer?.cancel();
      this.#unit.output(`systemd: ${this.#unit.name} ended: ${status}\n`, 2);
      for (const other of this.processes) other.exit("SIGKILL");
      const isWanted = this.#machine.units.has(this.#start);
      if (isWanted && status !== RESTART_PREVENT_EXIT_STATUS)
        this.#timer = this.#machine.scheduler.after(this.#unit.restartMs, this.#start);
      else this.#deactivate();
    });
  }

  #killAfter(ms: number): void {
    this.#timer?.cancel();
    this.#timer = this.#machine.scheduler.after(ms, () => this.main?.exit("timeout"));
  }

  #onNotify({ bytes, files = [] }: Message): void {
    const fields = Object.fromEntries(`${bytes}`.split("\n").map((line) => line.split("=")));
    if (fields.MAINPID) this.#supervise(this.#machine.processes.get(Number(fields.MAINPID)));
    if (fields.READY) this.isReady = true;
    if (this.isReady && (fields.READY || fields.WATCHDOG)) this.#killAfter(this.#unit.watchdogMs);
    if (fields.EXTEND_TIMEOUT_USEC)
      this.#killAfter(Math.max(STOP_TIMEOUT_MS, fields.EXTEND_TIMEOUT_USEC / 1_000));
    for (const [file, name] of this.#stored)
      if (fields.FDSTOREREMOVE && name === fields.FDNAME) this.#forget(file);
    for (const file of files) this.#store(file, fields.FDNAME);
  }

  #store(file: OpenFile, name: string): void {
    this.#forget(file);
    this.#stored.set(file, name);
    file.watchers.add(() => {
      if ((file.poll() & (EPOLLHUP | EPOLLERR)) !== 0) this.#forget(file);
    });
  }

  #forget(file: OpenFile): void {
    if (this.#stored.delete(file)) file.release();
  }
}
