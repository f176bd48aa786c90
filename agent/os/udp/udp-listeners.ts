// The UDP listeners of one data thread, on the same ports as its TCP listeners. They are open only
// while the redirect captures datagrams, so other agents need no transparent sockets. Like
// the TCP listeners they survive a restart (agent/os/tcp/listener-store.ts). Meanwhile datagrams
// queue in them, up to WAITING_BYTES_MAX.
import type { Timer } from "#agent/base/clock.ts";
import { type CapturedDatagram, copyOf } from "#agent/base/net/datagrams.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import {
  type ListenerPorts,
  REMOVED_LISTENER_MS,
  RULES_POLL_MS,
  type WorkloadListener,
} from "#agent/os/thread-listeners.ts";
import type { SheddingKey } from "./load-shedder.ts";
import { openTransparent, UdpListener } from "./udp-listener.ts";

export interface UdpAcceptors {
  /**
   * `workload` is an index into the list passed to update(), or undefined for a process outside any
   * workload.
   */
  takeOutbound(datagram: CapturedDatagram, listener: number, workload: number | undefined): void;
  /** As Acceptors.acceptOfRemoved(). */
  takeOfRemoved(datagram: CapturedDatagram, listener: number, workload: string): void;
  /** As in Acceptors. */
  isRedirected(workload: string): boolean;
  takePlain(datagram: CapturedDatagram): void;
  takeContainer(datagram: CapturedDatagram): void;
  /** False while the proxy's code is not loaded. */
  isReady(): boolean;
  /** Loads that code, and then calls `then`. */
  load(then: () => void): void;
  /** Reports an internal error. That datagram is lost, and the listener continues. */
  bug(error: unknown): void;
}

interface OpenPort {
  readonly workload: string;
  readonly listeners: readonly UdpListener[];
  /** Set once the snapshot no longer needs the port. */
  expiry?: Timer | undefined;
}

export class UdpListeners {
  readonly #loop: Loop;
  readonly #ports: ListenerPorts;
  readonly #to: UdpAcceptors;
  readonly #store: ListenerStore;
  /**
   * By port. The index is looked up for each datagram, because a new snapshot may reorder the
   * workloads.
   */
  readonly #byPort = new Map<number, OpenPort>();
  #indexOf = new Map<number, { readonly index: number | undefined; readonly workload: string }>();
  #isClosed = false;

  constructor(loop: Loop, store: ListenerStore, ports: ListenerPorts, to: UdpAcceptors) {
    this.#loop = loop;
    this.#store = store;
    this.#ports = ports;
    this.#to = to;
  }

  /** Opens new listeners, and closes the unused ones after the firewall has changed. Throws CannotListen. */
  update(workloads: readonly WorkloadListener[], capturesDatagrams: boolean): void {
    if (this.#isClosed) return;
    const all = [
      { port: this.#ports.hostListenerPort, workload: "", index: undefined },
      { port: this.#ports.inboundPort, workload: " inbound", index: undefined },
      { port: this.#ports.containerPort, workload: " containers", index: undefined },
      ...workloads.map(({ port, workload }, index) => ({ port, workload, index })),
    ];
    this.#indexOf = new Map(all.map(({ port, workload, index }) => [port, { index, workload }]));
    for (const [port, open] of this.#byPort) {
      const owner = this.#indexOf.get(port)?.workload;
      if (owner !== undefined && owner !== open.workload) this.#retire(port);
      else if (owner === undefined || !capturesDatagrams)
        open.expiry ??= this.#loop.wheel.after(REMOVED_LISTENER_MS, () => this.#retire(port));
      else {
        open.expiry?.cancel();
        open.expiry = undefined;
      }
    }
    for (const { port, workload } of capturesDatagrams ? all : [])
      if (!this.#byPort.has(port))
        this.#byPort.set(port, { workload, listeners: this.#open(port, workload) });
  }

  #retire(port: number): void {
    const open = this.#byPort.get(port);
    this.#byPort.delete(port);
    open?.expiry?.cancel();
    for (const listener of open?.listeners ?? []) listener.retire();
  }

  #open(port: number, workload: string): readonly UdpListener[] {
    const addresses = this.#ports.listensIpv6 ? ["127.0.0.1", "::1"] : ["127.0.0.1"];
    const take = (datagram: CapturedDatagram): void => {
      try {
        this.#dispatch(port, workload, datagram);
      } catch (error) {
        this.#to.bug(error);
      }
    };
    const waits = (): boolean => this.#awaitsRules(port, workload);
    const purpose = { datagramsOf: `${workload} ${port}`, index: this.#indexOf.get(port)?.index };
    return addresses.flatMap((address) => {
      const own = this.#store.open(purpose, address, port, openTransparent);
      const fds = [own, ...this.#store.takeOthers(purpose, address, port)];
      return fds.map((fd) => {
        const listener: UdpListener = new UdpListener(this.#loop, fd, address.includes(":"), {
          onDatagram: (one) =>
            this.#to.isReady() && !waits() ? take(one) : this.#takeLater(listener, take, waits),
          shedsBy: this.#sheddingKeyOf(port),
        });
        this.#loop.groups.assign(fd, this.#loop.scheduler.groupNamed(workload));
        return listener;
      });
    });
  }

  #sheddingKeyOf(port: number): SheddingKey | undefined {
    if (port === this.#ports.inboundPort) return "destination port";
    return port === this.#ports.containerPort ? "source address" : undefined;
  }

  /** The firewall's new rules decide whose the datagrams of a removed workload are. */
  #awaitsRules(port: number, workload: string): boolean {
    return !this.#indexOf.has(port) && this.#to.isRedirected(workload);
  }

  /** Keeps the listener's current datagram until the proxy is loaded and `waits()` is false. The kernel queues the rest. */
  #takeLater(
    listener: UdpListener,
    take: (datagram: CapturedDatagram) => void,
    waits: () => boolean,
  ): void {
    const first = copyOf(listener);
    listener.pause();
    const resume = (): void => {
      if (!listener.isOpen) return;
      if (waits()) this.#loop.wheel.after(RULES_POLL_MS, resume);
      else {
        take(first);
        listener.resume();
      }
    };
    this.#to.load(resume);
  }

  #dispatch(port: number, workload: string, datagram: CapturedDatagram): void {
    const found = this.#indexOf.get(port);
    if (found === undefined) this.#to.takeOfRemoved(datagram, port, workload);
    else if (port === this.#ports.inboundPort) this.#to.takePlain(datagram);
    else if (port === this.#ports.containerPort) this.#to.takeContainer(datagram);
    else this.#to.takeOutbound(datagram, port, found.index);
  }

  /** The sockets to hand over to a successor process. */
  get sockets(): readonly NamedDescriptor[] {
    return this.#all.map(({ fd }) => this.#store.describe(fd));
  }
  get #all(): readonly UdpListener[] {
    return [...this.#byPort.values()].flatMap(({ listeners }) => listeners);
  }

  /** Stops reading. Queued and future datagrams are left to the next process. */
  close(): void {
    this.#isClosed = true;
    for (const listener of this.#all) listener.close();
    for (const { expiry } of this.#byPort.values()) expiry?.cancel();
    this.#byPort.clear();
  }
}
