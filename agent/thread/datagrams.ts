// Wires a data thread's UDP proxying. lazy-datagrams.ts loads it on demand.
import type { Log } from "#agent/base/log.ts";
import type { SessionRekey } from "#agent/base/net/datagrams.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { ThreadConfig } from "#agent/control/supervisor/thread-messages.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import { OsDatagrams } from "#agent/os/udp/datagram-network.ts";
import type { GatewayDatagrams } from "#agent/policy/gateway-ports.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import { UdpPlane } from "#agent/proxy/udp/udp-plane.ts";
import { UdpGateways } from "./gateway/udp-gateways.ts";

export interface ThreadDatagrams {
  acceptMesh(stream: Stream): void;
  readonly plane: Pick<UdpPlane, "takeOutbound" | "takePlain" | "takeContainer">;
  /** Call after DataPlane.swap(). Throws CannotListen. */
  update(gateways: readonly GatewayDatagrams[]): void;
  renewed(identities: ReadonlySet<string>): void;
  /** Offers keys from another thread to the sessions of this one. */
  rekey(rekey: SessionRekey): void;
  hostsChanged(): void;
  /** Number of sessions accepted from peers. */
  readonly accepted: number;
  /** The sockets to pass to a successor. */
  sockets(): readonly NamedDescriptor[];
  /**
   * Call once a successor has the sockets. Flows continue there, and replies in flight are still
   * received here.
   */
  handOver(): void;
  close(): void;
}

export interface DatagramDeps {
  readonly log: Log;
  /** Passes keys to rekey() of the other threads. */
  readonly rekeyElsewhere: (rekey: SessionRekey) => void;
}

export function startDatagrams(
  loop: Loop,
  store: ListenerStore,
  config: ThreadConfig,
  plane: DataPlane,
  { log, rekeyElsewhere }: DatagramDeps,
): ThreadDatagrams {
  const udp = new UdpPlane(
    { meshPort: config.meshPort, rekeyElsewhere },
    plane,
    new OsDatagrams(loop, new AppDials(loop, config.isRedirected)),
  );
  const gateways = new UdpGateways({
    loop,
    store,
    log,
    listensIpv6: config.listensIpv6,
    take: (datagram) => udp.takeGateway(datagram),
    bug: plane.deps.bug,
  });
  return {
    acceptMesh: (stream) => udp.acceptMesh(stream),
    plane: udp,
    update(ports) {
      udp.swap();
      gateways.update(ports);
    },
    renewed: (identities) => udp.onCertificatesRenewed(identities),
    rekey: (rekey) => void udp.rekey(rekey),
    hostsChanged: () => udp.hostsChanged(),
    get accepted() {
      return udp.accepted;
    },
    sockets: () => gateways.sockets,
    handOver() {
      gateways.handOver();
      udp.handOver();
    },
    close() {
      gateways.close();
      udp.close();
    },
  };
}
