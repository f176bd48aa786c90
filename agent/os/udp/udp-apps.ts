// Opens UDP sockets to local apps with the client's address as the source
// (agent/os/tcp/transparent-dial.ts). The app replies to the client's address. Where the agent must
// see those replies, the redirect routes them back to this host (`clients` in
// agent/redirect/plan/udp.ts).
import type { AppCall, DatagramEvents, DatagramSocket } from "../../base/net/datagrams.ts";
import { isLoopback } from "../../base/net/ip-text.ts";
import type { OriginalDestination } from "../../base/net/net.ts";
import type { Loop } from "../loop/loop.ts";
import { sourceTo } from "../loop/socket.ts";
import { listensEverywhere } from "../netlink/socket-owner.ts";
import { NEIGHBOUR_MARK, PUBLISHED_MARK } from "../sys/marks.ts";
import type { AppDials } from "../tcp/transparent-dial.ts";
import type { DatagramBatch } from "./datagram-batch.ts";
import { UdpSocket } from "./udp-socket.ts";

export function callApp(
  loop: Loop,
  batch: DatagramBatch,
  apps: AppDials,
  { address, port, from, fromPort, isPublished, isNeighbour }: AppCall,
  events: DatagramEvents,
): DatagramSocket | string {
  const published = isNeighbour ? NEIGHBOUR_MARK : PUBLISHED_MARK;
  const seen = apps.from(from, fromPort ?? 0, address, isPublished ? published : undefined);
  if (seen === undefined) return "EADDRNOTAVAIL";
  const { isNonLocal: isBorrowed = false, mark } = seen;
  // The agent must forward the reply of an app on loopback, because the kernel sends nothing from
  // loopback to other hosts. The same holds for a container: it is reached by NAT, which conntrack
  // has already decided for the client's own datagrams.
  const repliesDirectly =
    fromPort !== undefined && mark !== undefined && !isLoopback(address) && !isPublished;
  const to = { address, port };
  return UdpSocket.open(
    loop,
    batch,
    {
      to: repliesDirectly || isPublished ? to : replySourceOf(loop, seen.address, to),
      from: { address: seen.address, port: seen.port ?? 0 },
      isForeign: isBorrowed,
      mark: repliesDirectly ? undefined : mark,
    },
    events,
  );
}

/**
 * Returns the address that the app will reply from, because a connected socket receives from only
 * one. An app bound to the wildcard address replies from the kernel's source address towards the
 * client. On a multi-homed host that may differ from the dialled address.
 */
function replySourceOf(loop: Loop, caller: string, app: OriginalDestination): OriginalDestination {
  const source = sourceTo(loop, caller);
  if (source === undefined || source === app.address) return app;
  return listensEverywhere(loop, { address: caller, port: 1 }, app)
    ? { address: source, port: app.port }
    : app;
}
