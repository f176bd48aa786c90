// Wires a data thread's UDP proxying. Its code is loaded when a snapshot first has a UDP
// port, or at the first datagram to an undeclared port. Until then only the listeners exist.

import type { Log } from "#agent/base/log.ts";
import type {
  CapturedDatagram,
  ContinuedFlow,
  SessionName,
  SessionRekey,
} from "#agent/base/net/datagrams.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { LazySubsystem } from "#agent/control/state/subsystem.ts";
import type { ThreadConfig } from "#agent/control/supervisor/thread-messages.ts";
import type { UnboundPort } from "#agent/control/supervisor/thread-queries.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import type { WorkloadListener } from "#agent/os/thread-listeners.ts";
import { UdpListeners } from "#agent/os/udp/udp-listeners.ts";
import { passesThrough, type Snapshot } from "#agent/policy/snapshot.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import type { UdpGateways } from "./gateway/udp-gateways.ts";

interface UdpDeps {
  readonly loop: Loop;
  readonly store: ListenerStore;
  readonly plane: DataPlane;
  readonly log: Log;
  /** Passes keys to UdpPlane.rekey() of the other threads. */
  rekeyElsewhere(rekey: SessionRekey): void;
  /** As in UdpPlaneConfig. */
  endElsewhere(name: SessionName): void;
  announceFlow(flow: ContinuedFlow): void;
  reportPath(peer: string, isBlocked: boolean): void;
  /** Passes an addressed reply to the main thread. */
  routeReply(reply: CapturedDatagram): void;
  fail(error: unknown): void;
}

export class ThreadUdp {
  readonly proxy = new LazySubsystem(
    (snapshot) => hasUdp(snapshot) || snapshot.udpGateways !== undefined,
    () => this.#deps.loop.waitFor(this.#load()),
  );
  readonly #config: ThreadConfig;
  readonly #deps: UdpDeps;
  readonly #listeners: UdpListeners;
  #gateways: UdpGateways | undefined;
  #isClosed = false;

  constructor(config: ThreadConfig, deps: UdpDeps) {
    const { proxy } = this;
    this.#config = config;
    this.#deps = deps;
    this.#listeners = new UdpListeners(deps.loop, deps.store, config, {
      takeOutbound: (datagram, listener, workload) =>
        proxy.value?.takeOutbound(datagram, listener, workload),
      takeOfRemoved: (datagram, listener, workload) =>
        proxy.value?.takeOfRemoved(datagram, listener, workload),
      isRedirected: (name) => deps.plane.clientChanges.hasRule(name),
      takePlain: (datagram) => proxy.value?.takePlain(datagram),
      takeContainer: (datagram) => proxy.value?.takeContainer(datagram),
      isReady: () => proxy.isLoaded,
      load: (then) => void proxy.load().then(then).catch(deps.fail),
      bug: deps.plane.deps.bug,
    });
  }

  async #load() {
    const { UdpPlane } = await import("#agent/proxy/udp/udp-plane.ts");
    const { OsDatagrams } = await import("#agent/os/udp/datagram-network.ts");
    const { flowFileAt } = await import("#agent/os/udp/flow-file.ts");
    const { UdpGateways } = await import("./gateway/udp-gateways.ts");
    const { loop, plane, rekeyElsewhere, endElsewhere, announceFlow, reportPath, routeReply } =
      this.#deps;
    const { meshPort, isRedirected, listensIpv6 } = this.#config;
    const network = new OsDatagrams(loop, new AppDials(loop, isRedirected));
    const flowFile = flowFileAt(this.#config.flowFileFd, this.#deps.log);
    const udp = new UdpPlane(
      { meshPort, flowFile, rekeyElsewhere, endElsewhere, announceFlow, reportPath, routeReply },
      plane,
      network,
    );
    this.#gateways = new UdpGateways({
      ...this.#deps,
      listensIpv6,
      take: (datagram) => udp.takeGateway(datagram),
      bug: plane.deps.bug,
    });
    return udp;
  }

  /** Call after DataPlane.swap(). Throws CannotListen. */
  update(snapshot: Snapshot, workloads: readonly WorkloadListener[]): void {
    const { receivesDatagrams, isRedirected } = this.#config;
    const isWanted = hasUdp(snapshot) || passesThrough(snapshot);
    this.#listeners.update(workloads, receivesDatagrams && isRedirected && isWanted);
    if (!this.#isClosed) {
      this.proxy.value?.swap();
      this.#gateways?.update(receivesDatagrams ? (snapshot.udpGateways ?? []) : []);
      if (receivesDatagrams)
        this.proxy.value?.continueFlows(this.#config.index, (ends) =>
          this.#gateways?.replySender(ends),
        );
    }
    this.#deps.store.retireRest("datagrams");
  }

  acceptMesh(stream: Stream): void {
    if (this.proxy.value !== undefined) this.proxy.value.acceptMesh(stream);
    // The peer tries again.
    else this.#deps.plane.refuse(stream, "no_snapshot", { destination: { address: "", port: 0 } });
  }

  get unbound(): readonly UnboundPort[] {
    return this.#gateways?.unbound ?? [];
  }

  /** The sockets to pass to a successor. */
  sockets(): readonly NamedDescriptor[] {
    return [...this.#listeners.sockets, ...(this.#gateways?.sockets ?? [])];
  }

  /** After a handover, flows continue in the successor, and replies in flight still arrive here. */
  end(how: "close" | "handOver"): void {
    this.#isClosed = true;
    this.#listeners.close();
    this.#gateways?.[how]();
    this.proxy.value?.[how]();
  }
}

/** Whether any service or workload has a UDP port. */
const hasUdp = ({ services, workloads }: Snapshot): boolean =>
  services.some(speaksUdp) || workloads.some(speaksUdp);
const speaksUdp = ({ ports }: { readonly ports: readonly { readonly protocol: string }[] }) =>
  ports.some((port) => port.protocol === "udp");
