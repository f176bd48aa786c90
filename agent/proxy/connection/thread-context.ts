// What all connections of a thread share. One event is handled at a time, so the records that readers fill are shared too:
// they are valid only until the event that filled them ends.

import { assert } from "../../base/assert.ts";
import type { Stream } from "../../base/net/net.ts";
import type { MovedRelay } from "../../base/net/relay-state.ts";
import { Deadline, type Due } from "../../base/timer-wheel.ts";
import {
  HEAD_LIMITS,
  type HeadLimits,
  RequestHead,
  ResponseHead,
} from "../../protocol/http1/head.ts";
import type { ResumableStreams } from "../../protocol/mesh/tcp/resumable-streams.ts";
import { BufferPool } from "../buffers/buffer-pool.ts";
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

/** Fields that say who somebody is: whoever sends them, they are ours to set. */
const FORGEABLE = ["x-forwarded-client-cert"];

/** Fields that one agent may add to a head: identity, ids, and those of a route. */
const TAIL_FIELDS_MAX = 64;

/** An object and no closure: each connection has one for as long as it lives. */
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

/** What relays need in order to move (agent/proxy/handover/relay-mover.ts). */
export interface RelayMoves {
  readonly links: ResumableStreams;
  /** This process has been replaced, and no other takes its relays. */
  readonly isStranded: boolean;
  opened(): void;
  ended(relay: MovableConnection): void;
  park(relay: MovedRelay): void;
}

export class ThreadContext {
  readonly config: DataPlaneConfig;
  readonly deps: DataPlaneDeps;
  readonly buffers: BufferPool;
  /** For who is no agent. */
  readonly #headLimits: HeadLimits;
  /** What an agent let pass its peer reads too, with the fields that were added on the way. */
  readonly #peerHeadLimits: HeadLimits;
  readonly requestHead: RequestHead;
  readonly responseHead: ResponseHead;
  readonly open: OpenConnections;
  readonly shares: CallerShares;
  readonly names: ResolvedHosts;
  /** Undefined: relays stay with this thread. */
  moves: RelayMoves | undefined;
  /** Answers say `connection: close`, nothing is pooled any more. */
  isDraining = false;
  /** While draining: an idle connection is ended, though its client may be about to ask. */
  endsIdle = false;
  /** Connections that another thread served before: each speaks HTTP/1.1, and has asked before. */
  readonly resumed = new WeakSet<Stream>();
  /** Whose connection is counted and has not begun. */
  #claim: Share | undefined;
  /** What nowMs() said last: good enough for what ends within the event that asked. */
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
    this.buffers = new BufferPool({ poisons: config.poisonsBuffers });
    this.names = new ResolvedHosts((name) => deps.useName(name));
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
      next: "see docs/operations/troubleshooting.md: connection limit reached",
    });
  }

  headLimitsOf(stream: Stream): HeadLimits {
    return stream.mesh === undefined ? this.#headLimits : this.#peerHeadLimits;
  }

  nowMs(): number {
    this.recentMs = this.deps.clock.nowMs();
    return this.recentMs;
  }

  /** A deadline, not set; a bug in what it runs is caught at this root. */
  deadline(run: () => void): Deadline {
    return new Deadline(this.deps.wheel, new ProtectedTask(this.deps, run));
  }

  /** How long a request may be silent that last was not at `activeMs`. */
  streamIdleDeadline(activeMs: number): number {
    return dueAfter(activeMs, this.config.streamIdleTimeoutMs);
  }

  /** `code` is an errno or a MeshRefusal word: a bounded set. */
  countConnectFailure(code: string): void {
    this.deps.metrics.counter("ironmesh_upstream_connect_failures_total", { code }).add();
  }

  /** Counts one more connection of `caller`, for the next admit(). False: its caller has no room left. */
  claimCapacity(caller: Share): boolean {
    this.dropClaim(); // one that a bug left behind
    if (!this.shares.enter(caller)) return false;
    this.#claim = caller;
    return true;
  }

  /** Nobody used it: its connection was refused after all. */
  dropClaim(): void {
    const caller = this.#claim;
    this.#claim = undefined;
    if (caller !== undefined) this.shares.leave(caller);
  }

  /** `isSilent`: until heard(), it may have to give way to others. */
  admit(connection: OpenConnection, isSilent = true): void {
    const caller = this.#claim;
    assert(caller !== undefined, "a connection begins that nobody counted");
    this.#claim = undefined;
    this.open.add(connection, caller);
    if (isSilent) this.shares.markSilent(caller, connection);
  }

  /** Its first request head is whole, or the first byte was relayed. */
  markActive(connection: OpenConnection): void {
    const caller = this.open.callerOf(connection);
    if (caller !== undefined) this.shares.unmarkSilent(caller, connection);
  }

  /** Trusted proxies name the client of its newest request: the connection counts for that client, and not for the proxy.
   *  False: the client has no room left. */
  attribute(connection: OpenConnection, network: string): boolean {
    const before = this.open.callerOf(connection);
    const client = externalCallerIn(this.shares, network);
    if (before === undefined || before === client) return true;
    if (!this.shares.move(before, client)) return false;
    this.open.setCaller(connection, client);
    return true;
  }

  /** `isFollowed`: its stream goes on as another connection, which admit() is called for next. */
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
