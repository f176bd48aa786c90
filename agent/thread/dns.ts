// The sockets on which one data thread is asked for names in the resolvers' place, and those by which it asks them. worker.ts wires it.
import type { CapturedDatagram } from "../base/net/datagrams.ts";
import type { Network } from "../base/net/net.ts";
import type { ThreadConfig } from "../control/supervisor/thread-messages.ts";
import type { Loop } from "../os/loop/loop.ts";
import type { KeptDescriptor } from "../os/process/sd-notify.ts";
import type { ListenerStore } from "../os/tcp/listener-store.ts";
import { TcpListener } from "../os/tcp/tcp-listener.ts";
import { ForwardSocket } from "../os/udp/dns-sockets.ts";
import { RawAnswers } from "../os/udp/raw-sender.ts";
import { openTransparent, UdpListener } from "../os/udp/udp-listener.ts";
import type { Forwarders } from "../proxy/dns/forwarder.ts";
import { NameServer, type ResolveName } from "../proxy/dns/server.ts";
import { forwardOverTcp, NameStreams } from "../proxy/dns/tcp-server.ts";

export const forwardersOf = (loop: Loop, network: Network): Forwarders => ({
  open: (resolver, transport, events) =>
    transport === "udp"
      ? ForwardSocket.open(loop, resolver, events)
      : forwardOverTcp(network, resolver, events),
});

export const randomId = (): number => crypto.getRandomValues(new Uint16Array(1))[0] as number;

/** Answers what the redirect brings to `fd` (of openTransparent()), from the address that was asked. */
export function answerDatagrams(
  loop: Loop,
  { fd, isIpv6 }: { readonly fd: number; readonly isIpv6: boolean },
  names: NameServer,
): UdpListener {
  const answers = new RawAnswers(loop);
  loop.unwatch(fd);
  return new UdpListener(loop, fd, isIpv6, {
    onDatagram(datagram: CapturedDatagram) {
      const { from, to, bytes, start, end } = datagram;
      names.answer(bytes.subarray(start, end), "udp", to.address, (message) =>
        answers.answerer(to, from).send(message, 0, message.length),
      );
    },
  });
}

export interface ThreadNames {
  follow(resolve: ResolveName): void;
  /** What a successor has to be given. */
  sockets(): readonly KeptDescriptor[];
  giveAway(): void;
}

const DATAGRAMS = { datagramsOf: " names" };

/** Binds what names are asked on; returns how this thread follows snapshots. It answers from the first one on: until then queries
 *  wait in their sockets, since without a snapshot every name of the mesh would be said not to exist. */
export function startNames(
  loop: Loop,
  store: ListenerStore,
  network: Network,
  config: ThreadConfig & { readonly dns: NonNullable<ThreadConfig["dns"]> },
): ThreadNames {
  let resolve: ResolveName = () => "not_ours";
  const names = new NameServer(
    config, // read at each question
    {
      resolveName: (name) => resolve(name),
      timers: loop.wheel,
      randomId,
      forwarders: forwardersOf(loop, network),
    },
  );
  const { port } = config.dns;
  const loopbacks = config.listensIpv6 ? ["127.0.0.1", "::1"] : ["127.0.0.1"];
  const datagrams = loopbacks.map((address) => {
    const fd = store.open(DATAGRAMS, address, port, openTransparent);
    loop.hold(fd); // so that it is found, and ended, if this thread dies before it begins
    return { fd, isIpv6: address.includes(":") };
  });
  const listeners: (TcpListener | UdpListener)[] = [];
  const begin = (): void => {
    const streams = new NameStreams({ names, timers: loop.wheel, network });
    for (const socket of datagrams) listeners.push(answerDatagrams(loop, socket, names));
    for (const address of loopbacks) {
      const listener = new TcpListener(loop, store.open("dns", address, port), {
        onAccept: (stream, original) =>
          streams.accept(stream, original?.port === port ? undefined : original?.address),
      });
      listeners.push(listener);
    }
  };
  return {
    follow: (next) => {
      resolve = next;
      if (listeners.length === 0) begin();
    },
    sockets: () => listeners.map(({ fd }) => store.describe(fd)),
    giveAway: () => {
      for (const listener of listeners.splice(0))
        if (listener instanceof TcpListener) listener.giveAway();
        else listener.close();
    },
  };
}
