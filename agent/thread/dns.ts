// Wires a data thread's DNS proxy: the listeners for redirected queries, and the sockets that
// forward to the resolvers.
import type { CapturedDatagram } from "#agent/base/net/datagrams.ts";
import type { Network } from "#agent/base/net/net.ts";
import type { ThreadConfig } from "#agent/control/supervisor/thread-messages.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import { TcpListener } from "#agent/os/tcp/tcp-listener.ts";
import { ForwardSocket } from "#agent/os/udp/dns-sockets.ts";
import { RawSockets } from "#agent/os/udp/raw-sender.ts";
import { openTransparent, UdpListener } from "#agent/os/udp/udp-listener.ts";
import { setReceiveBuffer } from "#agent/os/udp/udp-socket.ts";
import type { Forwarders } from "#agent/proxy/dns/forwarder.ts";
import { QueryQueue, type QueryQueueDeps } from "#agent/proxy/dns/query-queue.ts";
import { DnsServer, type RealHostAt, type ResolveName } from "#agent/proxy/dns/server.ts";
import { DnsTcpServer, forwardOverTcp } from "#agent/proxy/dns/tcp-server.ts";

/** Holds half a second of queries at one sender's limit (agent/redirect/guard/rules/dns.ts). */
const RECEIVE_BUFFER_BYTES = 4 << 20;

export const forwardersOf = (loop: Loop, network: Network): Forwarders => ({
  open: (resolver, transport, events) =>
    transport === "udp"
      ? ForwardSocket.open(loop, resolver, events)
      : forwardOverTcp(network, resolver, events),
});

export const randomId = (): number => crypto.getRandomValues(new Uint16Array(1))[0] as number;

/**
 * Serves the queries that the redirect delivers to `fd` (from openTransparent()). Each response is
 * sent from the query's original destination.
 */
export function serveDnsDatagrams(
  loop: Loop,
  { fd, isIpv6 }: { readonly fd: number; readonly isIpv6: boolean },
  queries: QueryQueue,
): UdpListener {
  const replySockets = new RawSockets(loop);
  setReceiveBuffer(loop, fd, RECEIVE_BUFFER_BYTES);
  loop.unwatch(fd);
  return new UdpListener(loop, fd, isIpv6, {
    onDatagram(datagram: CapturedDatagram) {
      const { from, to, bytes, start, end } = datagram;
      queries.add(bytes.subarray(start, end), { from, to }, (message) =>
        replySockets.replySender(to, from).send(message, 0, message.length),
      );
    },
  });
}

export interface ThreadDns {
  update(resolve: ResolveName, realHostAt: RealHostAt): void;
  /** The sockets to pass to a successor. */
  sockets(): readonly NamedDescriptor[];
  handOver(): void;
}

const DATAGRAMS = { datagramsOf: " names" };

/**
 * Binds the DNS listeners. They are served only from the first update(). Until then queries wait in
 * the sockets, because without a snapshot every mesh name would appear not to exist.
 */
export function startDns(
  loop: Loop,
  store: ListenerStore,
  { network, findSender }: { readonly network: Network } & Pick<QueryQueueDeps, "findSender">,
  config: ThreadConfig & { readonly dns: NonNullable<ThreadConfig["dns"]> },
): ThreadDns {
  let resolve: ResolveName = () => "not_ours";
  let realHostAt: RealHostAt = () => undefined;
  const names = new DnsServer(
    config, // read at each query
    {
      resolveName: (name, findNamespace) => resolve(name, findNamespace),
      realHostAt: (address) => realHostAt(address),
      timers: loop.wheel,
      randomId,
      forwarders: forwardersOf(loop, network),
    },
  );
  const { port } = config.dns;
  const loopbacks = config.listensIpv6 ? ["127.0.0.1", "::1"] : ["127.0.0.1"];
  const datagrams = loopbacks.map((address) => {
    const fd = store.open(DATAGRAMS, address, port, openTransparent);
    loop.hold(fd); // so that it is found and closed if this thread dies before it serves
    return { fd, isIpv6: address.includes(":") };
  });
  const listeners: (TcpListener | UdpListener)[] = [];
  const begin = (): void => {
    const streams = new DnsTcpServer({ names, timers: loop.wheel, network, findSender });
    const { scheduler } = loop;
    const queries = new QueryQueue({ names, scheduler, nowMs: () => loop.nowMs(), findSender });
    for (const socket of datagrams) listeners.push(serveDnsDatagrams(loop, socket, queries));
    for (const address of loopbacks) {
      const listener = new TcpListener(loop, store.open("dns", address, port), {
        onAccept(stream, original) {
          stream.setGroup(scheduler.groupOf(undefined));
          streams.accept(stream, original?.port === port ? undefined : original?.address);
        },
      });
      listeners.push(listener);
    }
  };
  return {
    update: (...next) => {
      [resolve, realHostAt] = next;
      if (listeners.length === 0) begin();
    },
    sockets: () => listeners.map(({ fd }) => store.describe(fd)),
    handOver: () => {
      for (const listener of listeners.splice(0))
        if (listener instanceof TcpListener) listener.handOver();
        else listener.close();
    },
  };
}
