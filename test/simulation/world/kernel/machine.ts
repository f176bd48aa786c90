// One simulated Linux machine, with one network interface.
import { Disk } from "./disk.ts";
import { Firewall } from "./firewall.ts";
import type { Network } from "./network.ts";
import { Process, type ProcessOptions } from "./process.ts";
import type { Scheduler } from "./scheduler.ts";
import type { Socket } from "./socket.ts";

export class Machine {
  readonly name: string;
  readonly address: string;
  readonly network: Network;
  readonly scheduler: Scheduler;
  readonly disk: Disk;
  /** Its rules outlast a boot, because ironmesh-redirect.service restores them before apps start. */
  readonly firewall = new Firewall(this);
  readonly processes = new Map<number, Process>();
  /** The bound sockets, by port. Unix sockets have port 0. */
  readonly sockets = new Map<number, Set<Socket>>();
  /** What starts at each boot. */
  readonly units = new Set<() => void>();
  /** Each clears state that is in memory, but in no simulated process. */
  readonly onPowerOff = new Set<() => void>();
  isOn = true;
  isLinkUp = true;
  /** The errno with which connect() to other machines fails, or 0. */
  dialError = 0;
  /** A firewall rejects new connections to this port. */
  rejectedPort = 0;
  /** The CPU time that /proc reports for each thread. */
  threadTimeMs = 0;
  /** A worker's code takes up to this long between two readings of the clock, and a fifth on average. */
  stepMsMax = 0;
  clockAheadMs = 0;
  lastArrivalMs = 0;
  #bootedMs = 0;
  #lastId = 100;
  #ports = 0;

  constructor(name: string, address: string, network: Network) {
    this.name = name;
    this.address = address;
    this.network = network;
    this.scheduler = network.scheduler;
    this.disk = new Disk({ nowMs: () => this.scheduler.nowMs, wallMs: () => this.wallMs });
    network.machines.set(address, this);
  }

  get isReachable(): boolean {
    return this.isOn && this.isLinkUp;
  }

  get wallMs(): number {
    return this.scheduler.clock.wallMs() + this.clockAheadMs;
  }

  get uptimeMs(): number {
    return this.scheduler.nowMs - this.#bootedMs + 10_000;
  }

  /** A new pid, thread id or inode number. */
  nextId(): number {
    return ++this.#lastId;
  }

  ephemeralPort(): number {
    for (;;) {
      const port = 32_768 + (this.#ports++ % 28_000);
      if (!this.sockets.has(port)) return port;
    }
  }

  /** Whether the routing table keeps a packet with this destination and mark on the machine. */
  isLocal(address: string, mark = 0): boolean {
    const isOwn = address === this.address || address.startsWith("127.") || address[0] === "/";
    return isOwn || this.firewall.routesLocally(address, mark);
  }

  spawn(options: ProcessOptions, main: () => unknown): Process {
    const process = new Process(this, options);
    process.main.post(main);
    return process;
  }

  /** No packet tells the peers, and the disk loses what was not synced. */
  powerOff(): void {
    this.isOn = false;
    for (const process of this.processes.values()) process.exit("power");
    for (const clear of this.onPowerOff) clear();
    for (const sockets of this.sockets.values()) for (const socket of sockets) socket.destroy();
    this.disk.loseUnsynced();
    this.disk.unlink("/run");
    this.disk.create("/run", "directory", 0o755, 0);
  }

  powerOn(): void {
    if (this.isOn) return;
    this.isOn = true;
    this.#bootedMs = this.scheduler.nowMs;
    for (const start of this.units) start();
  }
}
