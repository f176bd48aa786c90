// Lazy wrapper: loads a data thread's UDP support (datagrams.ts) when a snapshot first has a UDP
// port, or at the first datagram to an undeclared port. Until then only the listeners exist.

import { Lazy } from "#agent/base/lazy.ts";
import type { SessionRekey } from "#agent/base/net/datagrams.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { ThreadConfig } from "#agent/control/supervisor/thread-messages.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import type { WorkloadListener } from "#agent/os/thread-listeners.ts";
import { UdpListeners } from "#agent/os/udp/udp-listeners.ts";
import { passesThrough, type Snapshot } from "#agent/policy/snapshot.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import type { DatagramDeps, ThreadDatagrams } from "./datagrams.ts";

export class LazyDatagrams {
  readonly #store: ListenerStore;
  readonly #config: ThreadConfig;
  readonly #plane: DataPlane;
  readonly #fail: (error: unknown) => void;
  readonly #udp: Lazy<ThreadDatagrams>;
  readonly #listeners: UdpListeners;
  #isClosed = false;

  constructor(
    loop: Loop,
    store: ListenerStore,
    config: ThreadConfig,
    plane: DataPlane,
    { fail, ...deps }: DatagramDeps & { readonly fail: (error: unknown) => void },
  ) {
    this.#udp = new Lazy(async () => {
      const { startDatagrams } = await loop.waitFor(import("./datagrams.ts"));
      return startDatagrams(loop, store, config, plane, deps);
    });
    const udp = this.#udp;
    this.#listeners = new UdpListeners(loop, store, config, {
      takeOutbound: (datagram, listener, workload) =>
        udp.value?.plane.takeOutbound(datagram, listener, workload),
      takePlain: (datagram) => udp.value?.plane.takePlain(datagram),
      takeContainer: (datagram) => udp.value?.plane.takeContainer(datagram),
      isReady: () => udp.value !== undefined,
      load: (then) => void udp.load().then(then).catch(fail),
      bug: plane.deps.bug,
    });
    this.#store = store;
    this.#config = config;
    this.#plane = plane;
    this.#fail = fail;
  }

  /** Calls `onApplied` once this snapshot's UDP ports are served, in snapshot order. */
  update(snapshot: Snapshot, workloads: readonly WorkloadListener[], onApplied: () => void): void {
    const { udpGateways = [] } = snapshot;
    const isDeclared = hasUdp(snapshot);
    const { receivesDatagrams, isRedirected } = this.#config;
    const listens = receivesDatagrams && isRedirected && (isDeclared || passesThrough(snapshot));
    this.#listeners.update(listens ? workloads : undefined);
    const update = (): void => {
      if (!this.#isClosed) this.#udp.value?.update(receivesDatagrams ? udpGateways : []);
      this.#store.retireRest("datagrams");
      onApplied();
    };
    if (isDeclared || udpGateways.length > 0) void this.#udp.load();
    this.#udp.afterLoad(update, this.#fail);
  }

  acceptMesh(stream: Stream): void {
    if (this.#udp.value !== undefined) this.#udp.value.acceptMesh(stream);
    // The peer tries again.
    else this.#plane.refuse(stream, "no_snapshot", { destination: { address: "", port: 0 } });
  }
  renewed(identities: ReadonlySet<string>): void {
    this.#udp.value?.renewed(identities);
  }
  rekey(rekey: SessionRekey): void {
    this.#udp.value?.rekey(rekey);
  }
  hostsChanged(): void {
    this.#udp.value?.hostsChanged();
  }
  /** Number of sessions accepted from peers. */
  get accepted(): number {
    return this.#udp.value?.accepted ?? 0;
  }
  sockets(): readonly NamedDescriptor[] {
    return [...this.#listeners.sockets, ...(this.#udp.value?.sockets() ?? [])];
  }
  handOver(): void {
    this.#isClosed = true;
    this.#listeners.close();
    this.#udp.value?.handOver();
  }
  close(): void {
    this.#isClosed = true;
    this.#listeners.close();
    this.#udp.value?.close();
  }
}

/** Whether any service or workload has a UDP port. */
const hasUdp = ({ services, workloads }: Snapshot): boolean =>
  services.some(speaksUdp) || workloads.some(speaksUdp);
const speaksUdp = ({ ports }: { readonly ports: readonly { readonly protocol: string }[] }) =>
  ports.some((port) => port.protocol === "udp");
