// Sockets towards apps of this host that speak UDP, in their callers' names (agent/os/tcp/transparent-dial.ts). What an app answers goes to its caller's address:
// the redirect brings it back to this host where we want to hear it (`callers` in agent/redirect/plan/udp.ts).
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
  // From loopback the kernel sends nothing to other hosts, so there the answer is ours to pass on. A container is reached by nat, which conntrack has
  // decided on for the caller's own datagrams already.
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

/** A connected socket hears one address alone. An app that listens on all of them answers from the one that the kernel uses towards the caller,
 *  which on a host of several networks may be another than was called. */
function replySourceOf(loop: Loop, caller: string, app: OriginalDestination): OriginalDestination {
  const source = sourceTo(loop, caller);
  if (source === undefined || source === app.address) return app;
  return listensEverywhere(loop, { address: caller, port: 1 }, app)
    ? { address: source, port: app.port }
    : app;
}
