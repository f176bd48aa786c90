// Opens UDP sockets to local apps with the client's address as the source
// (agent/os/tcp/transparent-dial.ts). The app replies to the client's address. Where the agent must
// see those replies, the redirect routes them back to this host (`clients` in
// agent/redirect/plan/udp.ts).
import type { AppCall, AppSocket, DatagramEvents, FormerPort } from "#agent/base/net/datagrams.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { type DialFrom, sourceTo } from "#agent/os/loop/socket.ts";
import { listensEverywhere } from "#agent/os/netlink/socket-owner.ts";
import { APP_MARK, NEIGHBOUR_MARK, PUBLISHED_MARK } from "#agent/os/sys/marks.ts";
import type { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import type { DatagramBatch } from "./datagram-batch.ts";
import { withFlowPort } from "./flow-ports.ts";
import { type UdpPath, UdpSocket } from "./udp-socket.ts";
import { openUnconnected } from "./unconnected-socket.ts";

export function callApp(
  loop: Loop,
  batch: DatagramBatch,
  apps: AppDials,
  call: AppCall,
  events: DatagramEvents,
): AppSocket | string {
  const socket = openFlow(loop, batch, apps, call, events);
  // A local socket on all addresses can have the client's port, as the app itself does in NTP and SIP.
  return socket === "EADDRINUSE" && call.needsFormerPort !== true
    ? openFlow(loop, batch, apps, { ...call, fromPort: undefined, formerPort: undefined }, events)
    : socket;
}

function openFlow(
  loop: Loop,
  batch: DatagramBatch,
  apps: AppDials,
  { address, port, from, fromPort, formerPort, isPublished, isNeighbour }: AppCall,
  events: DatagramEvents,
): AppSocket | string {
  const published = isNeighbour ? NEIGHBOUR_MARK : PUBLISHED_MARK;
  const seen = apps.from(from, fromPort ?? 0, address, isPublished ? published : undefined);
  if (seen === undefined) return "EADDRNOTAVAIL";
  const { isNonLocal = false, mark } = seen;
  // The agent must forward the reply of an app on loopback, because the kernel sends nothing from
  // loopback to other hosts. The same holds for a container: it is reached by NAT, which conntrack
  // has already decided for the client's own datagrams.
  const repliesDirectly =
    isNonLocal &&
    fromPort !== undefined &&
    mark !== undefined &&
    !isLoopback(address) &&
    !isPublished;
  const to = { address, port };
  const path = {
    to,
    from: { address: seen.address, port: formerPort?.port ?? seen.port ?? 0 },
    isForeign: isNonLocal,
    mark: repliesDirectly ? undefined : mark,
  };
  const open = (change: Partial<UdpPath>) =>
    UdpSocket.open(loop, batch, { ...path, ...change }, events);
  const replySource = repliesDirectly || isPublished ? to : replySourceOf(loop, seen.address, to);
  // An app could not reply to another host from a loopback address.
  const isOneSocket = replySource === to || isLoopback(address);
  const sender = openSender(
    loop,
    { ...path, to: isOneSocket ? replySource : to },
    formerPort,
    open,
  );
  if (typeof sender === "string") return sender;
  const { localPort } = sender;
  const sharedEnd = (): OriginalDestination => {
    sender.sharePort();
    return { address: seen.address, port: localPort };
  };
  const receiver = isOneSocket ? undefined : open({ to: replySource, from: sharedEnd() });
  if (typeof receiver === "string") {
    sender.close();
    return receiver;
  }
  return {
    localPort,
    replyEnds: replyEndsOf(seen, replySource, localPort),
    send: (bytes, start, end, ipFields) => sender.send(bytes, start, end, ipFields),
    sharePort: () => sender.sharePort(),
    openUnconnected: (onDatagram) =>
      openUnconnected(loop, { ...path, from: sharedEnd() }, onDatagram),
    close: () => {
      sender.close();
      receiver?.close();
    },
  };
}

function openSender(
  loop: Loop,
  path: UdpPath & { readonly from: OriginalDestination },
  former: FormerPort | undefined,
  open: (path: UdpPath) => UdpSocket | string,
): UdpSocket | string {
  const { address, port } = path.from;
  if (port !== 0 || path.isForeign !== true)
    return open({ ...path, isExclusive: former !== undefined, takesOver: former?.isShared });
  return withFlowPort(loop, address, (chosen) =>
    open({ ...path, from: { address, port: chosen }, isExclusive: true }),
  );
}

/**
 * Returns the address that the app replies from unless it chooses one (IP_PKTINFO). For an app bound
 * to the wildcard address, that is the kernel's source address towards the client. If it differs
 * from the dialled address, each needs a socket, because a connected socket receives from only one.
 */
function replySourceOf(loop: Loop, caller: string, app: OriginalDestination): OriginalDestination {
  const source = sourceTo(loop, caller);
  if (source === undefined || source === app.address) return app;
  return listensEverywhere(loop, { address: caller, port: 1 }, app)
    ? { address: source, port: app.port }
    : app;
}

const replyEndsOf = (
  { address, isNonLocal, mark }: DialFrom,
  app: OriginalDestination,
  port: number,
) => (isNonLocal && mark === APP_MARK ? { from: app, to: { address, port } } : undefined);
