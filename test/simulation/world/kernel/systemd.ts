// A systemd service of Type=notify with Restart=always, a watchdog and a file descriptor store, as
// in systemd/. See systemd.service(5) and sd_notify(3).
//   inactive -> starting -> running -> stopping (the main process) -> terminating (all) -> inactive
import type { Timer } from "#agent/base/clock.ts";
import { EPOLLERR, EPOLLHUP } from "#agent/os/sys/libc.ts";
import { UnixSocket } from "./datagrams.ts";
import type { Machine } from "./machine.ts";
import type { OpenFile } from "./open-file.ts";
import { current, type Process, type ProcessOptions } from "./process.ts";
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
  readonly #machine: Machine;
  readonly #unit: Unit;
  readonly #stored = new Map<OpenFile, string>();
  #state: "inactive" | "starting" | "running" | "stopping" | "terminating" = "inactive";
  #exitStatus: unknown;
  #timer: Timer | undefined;
  #watchdog: Timer | undefined;

  constructor(machine: Machine, unit: Unit) {
    this.#machine = machine;
    this.#unit = unit;
  }

  get isReady(): boolean {
    return this.#state === "running" && this.main !== undefined;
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
    if (this.#state === "inactive") this.#deactivate();
    else this.restart();
  }

  restart(): void {
    if (this.isReady) {
      this.#beginStop(this.#terminate);
      this.main?.kill("SIGTERM");
    } else if (this.#state !== "stopping") this.#terminate();
  }

  readonly #start = (): void => {
    const machine = this.#machine;
    if (this.#state !== "inactive" || !machine.isOn || !machine.units.has(this.#start)) return;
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
    this.#state = "starting";
    this.#after(START_TIMEOUT_MS, this.#terminate);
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
    const parent = this.main;
    this.main = process ?? parent;
    process?.once("exit", (status) => {
      if (this.main !== process) return;
      this.main = undefined;
      this.#exitStatus = status;
      this.#unit.output(`systemd: ${this.#unit.name} ended: ${status}\n`, 2);
      // A living parent gets the SIGCHLD. During a stop, the unit's ExecStop= notices the exit.
      if (parent?.isAlive && this.#state === "running") this.#restartWhenEmpty();
      else this.#terminate();
    });
  }

  #beginStop(onTimeout: () => void): void {
    this.#state = "stopping";
    this.#watchdog?.cancel();
    this.#after(STOP_TIMEOUT_MS, onTimeout);
  }

  readonly #terminate = (): void => {
    if (this.#state === "inactive" || this.#state === "terminating") return;
    this.#beginStop(this.#killAll);
    this.#state = "terminating";
    for (const process of this.processes) process.kill("SIGTERM");
    this.#restartWhenEmpty();
  };

  readonly #killAll = (): void => {
    for (const process of this.processes) process.exit("timeout");
  };

  readonly #restartWhenEmpty = (): void => {
    const [remaining] = this.processes;
    remaining?.once("exit", this.#restartWhenEmpty);
    if (remaining !== undefined) return;
    this.#state = "inactive";
    this.#watchdog?.cancel();
    if (this.#machine.units.has(this.#start) && this.#exitStatus !== RESTART_PREVENT_EXIT_STATUS)
      this.#after(this.#unit.restartMs, this.#start);
    else this.#deactivate();
  };

  #after(ms: number, action: () => void): void {
    this.#timer?.cancel();
    this.#timer = this.#machine.scheduler.after(ms, action);
  }

  /** Runs within the sender's call. NotifyAccess=main ignores all other processes. */
  #onNotify({ bytes, files = [] }: Message): void {
    if (current().process === this.main) this.#apply(bytes, files);
    else for (const file of files) file.release();
  }

  #apply(bytes: Buffer, files: readonly OpenFile[]): void {
    const fields = Object.fromEntries(`${bytes}`.split("\n").map((line) => line.split("=")));
    if (fields.MAINPID) this.#supervise(this.#machine.processes.get(Number(fields.MAINPID)));
    if (fields.READY && this.#state === "starting") {
      this.#state = "running";
      this.#timer?.cancel();
    }
    if (fields.STOPPING && this.isReady) this.#beginStop(this.#killAll);
    if (fields.WATCHDOG || (fields.READY && this.isReady)) {
      this.#watchdog?.cancel();
      this.#watchdog = this.#machine.scheduler.after(this.#unit.watchdogMs, this.#killAll);
    }
    if (fields.EXTEND_TIMEOUT_USEC)
      this.#after(Math.max(STOP_TIMEOUT_MS, fields.EXTEND_TIMEOUT_USEC / 1_000), this.#killAll);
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
