// State shared by all connections of a thread. Events are handled one at a time, so the records
// that parsers fill are shared too. They are valid only until the end of the event that filled
// them.

import { assert } from "#agent/base/assert.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { Deadline, type Due } from "#agent/base/timer-wheel.ts";
import type { MovedRelay } from "#agent/contracts/mesh/relay-state.ts";
import {
  FORGEABLE,
  HEAD_LIMITS,
  type HeadLimits,
  RequestHead,
  ResponseHead,
} from "#agent/protocol/http1/head.ts";
import { BufferPool } from "#agent/proxy/buffers/buffer-pool.ts";
import { AcceptQueues } from "./accept-queues.ts";
import { CallerShares, type Share } from "./caller-shares.ts";
import { describeCaller, externalCallerIn } from "./callers.ts";
import { type DataPlaneConfig, dueAfter, TAIL_BYTES_MAX } from "./config.ts";
import type { DataPlaneDeps } from "./deps.ts";
import {
  type MovableConnection,
  type OpenConnection,
  OpenConnections,
} from "./open-connections.ts";
import { ResolvedHosts } from "./resolved-hosts.ts";

/** Maximum fields that one agent may add to a head: identity, ids, and those of a route. */
const TAIL_FIELDS_MAX = 64;

/** An object rather than a closure, because each connection holds one for its whole life. */
class ProtectedTask implements Due {
  readonly #deps: Pick<DataPlaneDeps, "bug">;
  readonly #run: () => void;

  constructor(deps: Pick<DataPlaneDeps, "bug">, run: () => void) {
    this.#deps = deps;
    this.#run = run;
  }

  onDue(): void {
    try {
      this.#run();
    } catch (error) {
      this.#deps.bug(error);
    }
  }
}

/** Services that relays need to move to another process (agent/proxy/handover/relay-mover.ts). */
export interface RelayMoves {
  /** True if this process was replaced and no other process accepts its relays. */
  readonly isStranded: boolean;
  opened(): void;
  ended(relay: MovableConnection): void;
  park(relay: MovedRelay): void;
}

export class ThreadContext {
  readonly config: DataPlaneConfig;
  readonly deps: DataPlaneDeps;
  readonly buffers: BufferPool;
  /** Limits for peers that are not agents. */
  readonly #headLimits: HeadLimits;
  /**
   * Larger limits for agents, so that a head that one agent accepted still fits with the fields it
   * added.
   */
  readonly #peerHeadLimits: HeadLimits;
  readonly requestHead: RequestHead;
  readonly responseHead: ResponseHead;
  readonly open: OpenConnections;
  readonly shares: CallerShares;
  readonly names: ResolvedHosts;
  readonly acceptQueues: AcceptQueues;
  /** Undefined if relays cannot leave this thread. */
  moves: RelayMoves | undefined;
  /** While true, responses carry `connection: close` and no connection is pooled. */
  isDraining = false;
  /**
   * While draining: idle connections are closed, even though a client may be about to send a
   * request.
   */
  endsIdle = false;
  /** When each drained workload last received a request or connection, by its outbound port. */
  readonly drainedCallsMs = new Map<number, number>();
  /**
   * Connections received from another thread. Each uses HTTP/1.1 and has already sent a request.
   */
  readonly resumed = new WeakSet<Stream>();
  /** The caller of a connection that is counted but not yet admitted. */
  #claim: Share | undefined;
  /** The last result of nowMs(). Accurate enough within the event that called it. */
  recentMs = 0;

  constructor(config: DataPlaneConfig, deps: DataPlaneDeps) {
    this.config = config;
    this.deps = deps;
    const { headersMax } = config;
    const { headBytesMax } = HEAD_LIMITS;
    this.#headLimits = { ...HEAD_LIMITS, headersMax };
    this.#peerHeadLimits = {
      ...HEAD_LIMITS,
      headBytesMax: headBytesMax + TAIL_BYTES_MAX,
      headersMax: headersMax + TAIL_FIELDS_MAX,
    };
    this.requestHead = new RequestHead(headersMax + TAIL_FIELDS_MAX, FORGEABLE);
    this.responseHead = new ResponseHead(headersMax + TAIL_FIELDS_MAX);
    this.buffers = new BufferPool({ poisons: config.poisonsBuffers }, deps.http2.budget);
    this.names = new ResolvedHosts((name) => deps.useName(name));
    this.acceptQueues = new AcceptQueues(deps);
    this.open = new OpenConnections(config, {
      now: () => this.nowMs(),
      deadline: (run) => this.deadline(run),
    });
    this.shares = new CallerShares(config, {
      slots: deps.slots,
      hash: (text) => deps.buckets.hashOf(text),
      wallMs: () => deps.clock.wallMs(),
      requestShed: () => deps.shedElsewhere(),
      onDropped: (caller, connections, isFirst) => {
        deps.metrics.counter("ironmesh_connections_dropped_total", { reason: "silent" }).add();
        if (isFirst) this.#warn(caller, connections, "dropping the oldest silent connections of");
      },
      onRefused: (caller, connections, isFirst) => {
        if (isFirst) this.#warn(caller, connections, "refusing new connections of");
      },
    });
  }

  #warn(share: Share, connections: number, consequence: string): void {
    const caller = describeCaller(share);
    this.deps.log.warn(`connection limit reached: ${consequence} ${caller}`, {
      caller,
      connections,
      limit: this.config.connectionsMax,
      hint: "see /usr/share/doc/ironmesh/docs/operations/troubleshooting.md: connection limit reached",
    });
  }

  /** `bytesMax` replaces the default size. */
  headLimitsOf(stream: Stream, bytesMax?: number): HeadLimits {
    const limits = stream.mesh === undefined ? this.#headLimits : this.#peerHeadLimits;
    if (bytesMax === undefined) return limits;
    return { ...limits, headBytesMax: bytesMax + (stream.mesh === undefined ? 0 : TAIL_BYTES_MAX) };
  }

  nowMs(): number {
    this.recentMs = this.deps.clock.nowMs();
    return this.recentMs;
  }

  /** Creates an unset deadline whose callback runs inside an error boundary. */
  deadline(run: () => void): Deadline {
    return new Deadline(this.deps.wheel, new ProtectedTask(this.deps, run));
  }

  /** Returns the stream idle deadline of a request that was last active at `activeMs`. */
  streamIdleDeadline(activeMs: number, timeoutMs = this.config.streamIdleTimeoutMs): number {
    return dueAfter(activeMs, timeoutMs);
  }

  /** `code` is an errno or a MeshRefusal, so the label's cardinality is bounded. */
  countConnectFailure(code: string): void {
    this.deps.metrics.counter("ironmesh_upstream_connect_failures_total", { code }).add();
  }

  /**
   * Reserves capacity for one connection of `caller`, to be used by the next admit(). Returns false
   * if the caller is at its limit.
   */
  claimCapacity(caller: Share): boolean {
    this.dropClaim(); // in case an internal error left one behind
    if (!this.shares.enter(caller)) return false;
    this.#claim = caller;
    return true;
  }

  /** Releases an unused reservation, for a connection that was rejected after all. */
  dropClaim(): void {
    const caller = this.#claim;
    this.#claim = undefined;
    if (caller !== undefined) this.shares.leave(caller);
  }

  /**
   * Registers the connection. If `isSilent`, it may be dropped at the connection limit until
   * markActive() is called.
   */
  admit(connection: OpenConnection, isSilent = true): void {
    const caller = this.#claim;
    assert(caller !== undefined, "a connection must be counted before it is admitted");
    this.#claim = undefined;
    this.open.add(connection, caller);
    if (isSilent) this.shares.markSilent(caller, connection);
  }

  /** Called when the first request head is complete or the first byte was relayed. */
  markActive(connection: OpenConnection): void {
    const caller = this.open.callerOf(connection);
    if (caller !== undefined) this.shares.unmarkSilent(caller, connection);
  }

  /**
   * Counts the connection against the client that trusted proxies name in its latest request,
   * instead of against the proxy. Returns false if that client is at its limit.
   */
  attribute(connection: OpenConnection, network: string): boolean {
    const before = this.open.callerOf(connection);
    const client = externalCallerIn(this.shares, network);
    if (before === undefined || before === client) return true;
    if (!this.shares.move(before, client)) return false;
    this.open.setCaller(connection, client);
    return true;
  }

  /**
   * Unregisters the connection. `isFollowed`: its stream continues as another connection, for which
   * admit() is called next.
   */
  unregister(connection: OpenConnection, isFollowed = false): void {
    const caller = this.open.delete(connection);
    if (caller === undefined) return;
    this.shares.unmarkSilent(caller, connection);
    if (!isFollowed) this.shares.leave(caller);
    else {
      this.dropClaim();
      this.#claim = caller;
    }
  }
}
