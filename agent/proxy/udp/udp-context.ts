// Shared state, limits and drop counters of a thread's UDP proxy.
import type { ContinuedFlow, DatagramNetwork } from "#agent/base/net/datagrams.ts";
import type { SharedFile } from "#agent/base/shared-file.ts";
import type { Counter } from "#agent/observe/metrics/series.ts";
import type { Share } from "#agent/proxy/connection/caller-shares.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";

/** docs/reference/limits.md lists these for operators. */
export interface UdpBounds {
  /**
   * Idle timeout of a flow without datagrams in either direction. Default 60,000, as in Envoy's
   * udp_proxy.
   */
  readonly flowIdleMs: number;
  /**
   * Maximum flows per listener (so per workload) and thread. One more evicts the longest idle of
   * the oldest flows. Default 4,096.
   */
  readonly flowsMax: number;
  /**
   * The same limit for the flows of one accepted session, that is, of one caller to one port.
   * Default 4,096.
   */
  readonly sessionFlowsMax: number;
  /**
   * Datagrams that a flow queues while its session is being dialled. The oldest is dropped first.
   * Default 1,024.
   */
  readonly queueMax: number;
  /** Bytes that all flows of one session may queue. Default 1 MiB. */
  readonly queueBytesMax: number;
  /** Time for a session to become ready, or to get new keys. Default 5,000. */
  readonly dialTimeoutMs: number;
  /** The silence of the peer's host that ends a session, at both ends. Default 360,000. */
  readonly outageMs: number;
  /** Delay before a failed session is dialled again. Default 250. */
  readonly redialMs: number;
  /** How long old keys and retired sessions keep receiving in-flight datagrams. Default 2,000. */
  readonly lingerMs: number;
  /**
   * Maximum accepted sessions per thread. One more closes a session without flows of the host that
   * has the most. Default 1,024, because each has a socket on the mesh port and the kernel searches
   * those linearly.
   */
  readonly acceptedMax: number;
}

export const UDP_BOUNDS: UdpBounds = {
  flowIdleMs: 60_000,
  flowsMax: 4_096,
  sessionFlowsMax: 4_096,
  queueMax: 1_024,
  queueBytesMax: 1 << 20,
  dialTimeoutMs: 5_000,
  outageMs: 360_000,
  redialMs: 250,
  lingerMs: 2_000,
  acceptedMax: 1_024,
};

/** Why a datagram was dropped. A label of ironmesh_udp_dropped_total. */
export type DropReason =
  /** There is no snapshot yet. */
  | "no_snapshot"
  /** It was sent directly to one of our listeners. */
  | "direct_to_listener"
  /** The destination is not declared for UDP. */
  | "not_declared"
  /**
   * No UDPRoute of the gateway has a backend, or the weighted choice fell on an invalid backend.
   */
  | "no_route"
  | "plaintext_to_strict"
  /** `--connections-max`, or the DestinationRule's maxConnections. */
  | "connection_limit"
  | "overflow"
  | "no_healthy_upstream"
  /** The peer's agent or the app's host is unreachable. */
  | "unreachable"
  /** Denied by a policy of the destination workload, or the sender's certificate has ended. */
  | "denied"
  /** Dropped by a RateLimit of the destination workload. */
  | "rate_limited"
  | "queue_full"
  | "too_long"
  /** The kernel's buffer was full, or the send returned a pending ICMP error. */
  | "not_sent"
  | "forged"
  | "replayed"
  /** A reply to another port may be meant for several identities or hosts at one address. */
  | "ambiguous_reply"
  /** A reply for a flow that no longer exists. */
  | "no_flow";

export class Drops {
  readonly #proxy: ProxyContext;
  readonly #counters = new Map<DropReason, Counter>();

  constructor(proxy: ProxyContext) {
    this.#proxy = proxy;
  }

  add(reason: DropReason, datagrams = 1): void {
    let counter = this.#counters.get(reason);
    if (counter === undefined) {
      counter = this.#proxy.deps.metrics.counter("ironmesh_udp_dropped_total", { reason });
      this.#counters.set(reason, counter);
    }
    counter.add(datagrams);
  }
}

export interface UdpContext {
  readonly proxy: ProxyContext;
  readonly datagrams: DatagramNetwork;
  readonly drops: Drops;
  readonly bounds: UdpBounds;
  /** See file-record.ts. Undefined once the records belong to the next process. */
  flowFile: SharedFile | undefined;
  /** Bytes that all flows have queued in a PortWait. */
  portWaitBytes: number;
  /** As in UdpPlaneConfig. */
  readonly announceFlow: ((flow: ContinuedFlow) => void) | undefined;
  readonly reportPath: ((peer: string, isBlocked: boolean) => void) | undefined;
}

/** An empty datagram needs memory too. */
export const memoryOf = (queued: Uint8Array): number => queued.length + 256;

/**
 * Counts a new flow against the agent's connection limit. A caller at its limit evicts one of its
 * own flows in `table`, but never for a restored flow, which may be unused.
 */
export function claimFlow(
  { proxy }: UdpContext,
  caller: Share,
  table: { readonly isFull: boolean; endOne(): boolean },
  isRestored = false,
): boolean {
  const { shares } = proxy.context;
  if (isRestored) return !table.isFull && shares.enter(caller);
  return shares.enter(caller) || (table.endOne() && shares.enter(caller));
}
export const releaseFlow = ({ proxy }: UdpContext, caller: Share): void =>
  proxy.context.shares.leave(caller);
