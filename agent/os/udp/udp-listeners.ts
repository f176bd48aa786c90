// The UDP listeners of one data thread, on the same ports as its TCP listeners. They are open only
// while the redirect captures datagrams, so other agents need no transparent sockets. Like
// the TCP listeners they survive a restart (agent/os/tcp/listener-store.ts). Meanwhile datagrams
// queue in them, up to WAITING_BYTES_MAX.
import { type CapturedDatagram, copyOf } from "#agent/base/net/datagrams.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import type { ListenerPorts, WorkloadListener } from "#agent/os/thread-listeners.ts";
import type { SheddingKey } from "./load-shedder.ts";
import { openTransparent, UdpListener } from "./udp-listener.ts";

export interface UdpAcceptors {
  /**
   * `workload` is an index into the list passed to update(), or undefined for a process outside any
   * workload.
   */
  takeOutbound(datagram: CapturedDatagram, listener: number, workload: number | undefined): void;
  takePlain(datagram: CapturedDatagram): void;
  takeContainer(datagram: CapturedDatagram): void;
  /** False while the proxy's code is not loaded. */
  isReady(): boolean;
  /** Loads that code, and then calls `then`. */
  load(then: () => void): void;
  /** Reports an internal error. That datagram is lost, and the listener continues. */
  bug(error: unknown): void;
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
  readonly #byPort = new Map<number, { workload: string; listeners: readonly UdpListener[] }>();
  #indexOf = new Map<number, { readonly index: number | undefined; readonly workload: string }>();
  #isClosed = false;

  constructor(loop: Loop, store: ListenerStore, ports: ListenerPorts, to: UdpAcceptors) {
    this.#loop = loop;
    this.#store = store;
    this.#ports = ports;
    this.#to = to;
  }

  /**
   * Opens new listeners and closes removed ones. Pass undefined if no datagrams are captured.
   * Throws CannotListen.
   */
  update(workloads: readonly WorkloadListener[] | undefined): void {
    if (this.#isClosed) return;
    const wanted =
      workloads === undefined
        ? []
        : [
            { port: this.#ports.hostListenerPort, workload: "", index: undefined },
            { port: this.#ports.inboundPort, workload: " inbound", index: undefined },
            { port: this.#ports.containerPort, workload: " containers", index: undefined },
            ...workloads.map(({ port, workload }, index) => ({ port, workload, index })),
          ];
    this.#indexOf = new Map(wanted.map(({ port, workload, index }) => [port, { index, workload }]));
    for (const [port, { workload, listeners }] of this.#byPort) {
      if (this.#indexOf.get(port)?.workload === workload) continue;
      for (const listener of listeners) listener.retire();
      this.#byPort.delete(port);
    }
    for (const { port, workload } of wanted)
      if (!this.#byPort.has(port))
        this.#byPort.set(port, { workload, listeners: this.#open(port, workload) });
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
    const purpose = { datagramsOf: `${workload} ${port}`, index: this.#indexOf.get(port)?.index };
    return addresses.flatMap((address) => {
      const own = this.#store.open(purpose, address, port, openTransparent);
      const fds = [own, ...this.#store.takeOthers(purpose, address, port)];
      return fds.map((fd) => {
        const listener: UdpListener = new UdpListener(this.#loop, fd, address.includes(":"), {
          onDatagram: (one) => (this.#to.isReady() ? take(one) : this.#takeLater(listener, take)),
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

  /** Keeps the listener's current datagram until the proxy is loaded. The kernel queues the rest. */
  #takeLater(listener: UdpListener, take: (datagram: CapturedDatagram) => void): void {
    const first = copyOf(listener);
    listener.pause();
    this.#to.load(() => {
      if (listener.isOpen) take(first);
      listener.resume();
    });
  }

  #dispatch(port: number, workload: string, datagram: CapturedDatagram): void {
    const found = this.#indexOf.get(port);
    if (found?.workload !== workload) return; // the port has just moved to another workload
    if (port === this.#ports.inboundPort) this.#to.takePlain(datagram);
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
    this.#byPort.clear();
  }
}
