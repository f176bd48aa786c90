// What a request became whose upstream agreed to another protocol (RFC 9110 7.8): bytes both ways, for as long as policy admits it.
import { EDIT_HEADROOM, type Stream } from "../../base/net/net.ts";
import type { RequestView } from "../../policy/request-view.ts";
import type { ResponseHead } from "../../protocol/http1/head.ts";
import type { ResumableStream } from "../../protocol/mesh/tcp/resumable-stream.ts";
import { Relay } from "../connection/relay.ts";
import type { HttpUpstream } from "../upstream/http-upstream.ts";
import type { RequestFacts, StoredView } from "./request/head-view.ts";
import type { RequestContext } from "./request-context.ts";

export interface TunnelEnds {
  readonly down: Stream;
  readonly up: Stream;
  /** Whose connection `up` was: it counts it until the tunnel ends. */
  readonly upstream: HttpUpstream;
  /** See HttpRole. */
  readonly role: { reauthorize(request: RequestView): boolean; tunnelFacts?(): unknown };
  readonly request: StoredView;
}

export interface TunnelFacts<Role = unknown> {
  readonly is: "tunnel";
  readonly role: Role;
  readonly request: RequestFacts;
}

/** Does a 101 choose only what the request offered (RFC 9110 7.8: no other protocol may be switched to), and prove what its client
 *  cannot look at, if there is such? `accept`: Stream.awaitsAccept. */
export function isValidUpgrade(
  head: ResponseHead,
  request: RequestView,
  accept: string | undefined,
): boolean {
  if (accept !== undefined && head.joined("sec-websocket-accept") !== accept) return false;
  const offers = protocolsOf(request.header("upgrade") ?? "");
  return protocolsOf(head.joined("upgrade") ?? "").every((one) => offers.includes(one));
}

/** RFC 8441: to who asked for a tunnel every 2xx is one, and in HTTP/1.1 only a 101 is. */
export const isForwardableStatus = (status: number, accept: string | undefined): boolean =>
  accept === undefined || status < 200 || status > 299;

const protocolsOf = (list: string): string[] =>
  list
    .toLowerCase()
    .split(",")
    .map((one) => one.trim())
    .filter((one) => one !== "");

/** What the client said before it knew. */
interface EarlyInput {
  /** With EDIT_ROOM behind it. */
  readonly early: Uint8Array | undefined;
  readonly hasEnded: boolean;
}

/** Sends the 101, whose head is the thread's response head and ends at headEnd, and what came behind it. False: it may not be, and
 *  both ends are reset. */
export function openTunnel(
  { down, up, upstream, role, request }: TunnelEnds,
  { early, hasEnded }: EarlyInput,
  bytes: Uint8Array,
  headEnd: number,
  end: number,
  context: RequestContext,
): boolean {
  const { sender, responseHead } = context;
  const reauthorize = (): boolean => role.reauthorize(request);
  if (!reauthorize() || sender.writeSwitch(responseHead, bytes, headEnd) < 0) {
    up.reset();
    down.reset();
    upstream.detachedClosed();
    context.dropClaim();
    return false;
  }
  const downLink = acceptedLink(down, context);
  const upLink = dialledLink(up, upstream.hasHalfClosed, context);
  const relay = new Relay(downLink ?? down, context, {
    ended: () => upstream.detachedClosed(),
    reauthorize,
    facts: factsOf(role.tunnelFacts?.(), request),
  });
  relay.adopt(upLink ?? up);
  if (downLink === undefined) relay.sendDown(sender.bytes, sender.start, sender.end);
  else relay.notePreface(sender.end - sender.start);
  if (upLink === undefined) relay.sendDown(bytes, headEnd, end);
  else up.handler.onData(up, bytes, headEnd, end);
  if (early !== undefined && downLink === undefined)
    relay.sendUp(early, 0, early.length - EDIT_HEADROOM);
  else if (early !== undefined) down.handler.onData(down, early, 0, early.length - EDIT_HEADROOM);
  if (hasEnded && downLink === undefined) relay.downstreamEnded();
  else if (hasEnded) down.handler.onEnd(down);
  return true;
}

const factsOf = (role: unknown, request: StoredView): (() => TunnelFacts) | undefined =>
  role === undefined ? undefined : () => ({ is: "tunnel", role, request: request.facts() });

/** Between two agents the bytes behind a 101 are a link, so that they can be resumed. This one sends the 101 itself. */
function acceptedLink(
  down: Stream,
  { moves, sender }: RequestContext,
): ResumableStream | undefined {
  const { mesh } = down;
  if (moves === undefined || mesh === undefined || down.announceLink?.() !== true) return undefined;
  const preface = Uint8Array.from(sender.bytes.subarray(sender.start, sender.end));
  return moves.links.openTunnel(down, mesh, { preface });
}

function dialledLink(
  up: Stream,
  hasEnded: boolean,
  { moves }: RequestContext,
): ResumableStream | undefined {
  const { mesh, linkTarget: target } = up;
  return mesh && target && moves?.links.openTunnel(up, mesh, { target, hasEnded });
}
