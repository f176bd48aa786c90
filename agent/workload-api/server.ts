// Serves the SPIFFE Workload API on the main thread (docs/design/trust.md). Every local user can
// connect, so each tenant has its own share of the connections and of the thread's time.

import { WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import { stackOf } from "#agent/base/errors.ts";
import { FairSet } from "#agent/base/fair-set.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { Log } from "#agent/base/log.ts";
import { FIXED_WINDOWS } from "#agent/base/net/window-budget.ts";
import { ok, type Result } from "#agent/base/result.ts";
import type { HostRevocations } from "#agent/control/state/host-revocations.ts";
import type { ThreadKeys } from "#agent/control/supervisor/thread-messages.ts";
import { rootOf } from "#agent/io/trust-anchor.ts";
import { webSocketKeys } from "#agent/os/sys/websocket-keys.ts";
import { UnixListener } from "#agent/os/unix/unix-listener.ts";
import type { UnixStream } from "#agent/os/unix/unix-stream.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { GrpcFailure } from "#agent/protocol/grpc-server.ts";
import { HEAD_LIMITS } from "#agent/protocol/http1/head.ts";
import { type Http2Deps, sharedByThread } from "#agent/protocol/http2/thread-state.ts";
import { Attestor, type AttestorDeps } from "./attestor.ts";
import { ApiConnection } from "./connection.ts";
import { JwtSvids, type JwtSvidsDeps } from "./jwt-svids.ts";
import { denied, type MethodInput, nameOf } from "./methods.ts";

export interface WorkloadApiDeps extends AttestorDeps, JwtSvidsDeps {
  readonly revocations: Pick<HostRevocations, "isRevoked">;
  readonly timers: Timers;
  readonly log: Log;
}

export interface ApiState {
  readonly snapshot: Snapshot;
  readonly keys: ThreadKeys;
}

/** At this limit, the tenant with the most connections loses its oldest. */
const CONNECTIONS_MAX = 2 * WORKLOADS_PER_HOST_MAX;
/** A token is one millisecond, so a tenant gets about a tenth of the thread. */
const THREAD_TIME: Budget = { burst: 500, refillMs: 10 };
/** The estimated time of the runtime's work for a connection, and of a call's asynchronous part. */
const UNMEASURED_MS = 0.2;
/** The interval at which streams follow changes that raise no event, such as a process's exit. */
const REFRESH_MS = 5_000;
const WARNINGS: Budget = { burst: 1, refillMs: 60_000 };
const STAGE_BYTES = 32_768;

export class WorkloadApiServer {
  readonly #deps: WorkloadApiDeps;
  readonly #attestor: Attestor;
  readonly #jwtSvids: JwtSvids;
  readonly #http2: Http2Deps;
  readonly #threadTime: KeyedRateLimiter;
  readonly #connections = new FairSet<ApiConnection>(CONNECTIONS_MAX);
  /** The connections that await a refresh. */
  readonly #stale = new Set<ApiConnection>();
  #refreshedMs = 0;
  #state: ApiState;
  #listener: UnixListener | undefined;
  #timer: Timer | undefined;

  constructor(state: ApiState, deps: WorkloadApiDeps) {
    const { clock, timers, log } = deps;
    this.#state = state;
    this.#deps = deps;
    this.#attestor = new Attestor(deps);
    this.#jwtSvids = new JwtSvids(deps);
    this.#threadTime = new KeyedRateLimiter(THREAD_TIME, clock);
    this.#http2 = sharedByThread(HEAD_LIMITS.headersMax, {
      soon: (task) => queueMicrotask(task),
      now: () => clock.nowMs(),
      arrivals: { messages: 0 },
      timers,
      budget: FIXED_WINDOWS,
      stage: { bytes: new Uint8Array(STAGE_BYTES), start: 0, end: STAGE_BYTES },
      webSocketKeys,
      bug: (cause) => log.error("internal error in the Workload API", { cause: stackOf(cause) }),
      count: (reason) => log.debug("Workload API rejected HTTP/2 input", { reason }),
    });
  }

  /** Takes over the path from any other listener. Throws on failure. */
  listen(path: string): void {
    const { clock, log } = this.#deps;
    const warnings = new KeyedRateLimiter(WARNINGS, clock);
    const before = this.#listener;
    this.#listener = new UnixListener(
      path,
      (stream) => this.#guard(stream, () => this.#accept(stream)),
      (reason) => {
        if (warnings.take("") === 0) log.warn("Workload API cannot identify a client", { reason });
      },
    );
    before?.close();
    this.#refreshAll();
  }

  update(state: ApiState): void {
    // The rotation of a compromised root also replaces the JWT keys.
    if (state.keys.trustBundle.join() !== this.#state.keys.trustBundle.join())
      this.#jwtSvids.expireKeys();
    this.#state = state;
    if (this.#listener !== undefined) this.#refreshAll();
  }

  /** The socket's file stays, because a successor may own it. */
  close(): void {
    this.#listener?.close();
    this.#listener = undefined;
    this.#timer?.cancel();
    for (const one of this.#connections.all()) one.retire();
    this.#timer = this.#deps.timers.after(REFRESH_MS, () => {
      for (const one of this.#connections.all()) one.stream.abort();
    });
  }

  #accept(stream: UnixStream): void {
    const tenant = this.#attestor.tenantOf(stream.peer, this.#state.snapshot);
    // A budget of its own, so that a tenant with many calls is delayed and not reset.
    if (this.#threadTime.take(`connections of ${tenant}`, UNMEASURED_MS) > 0) {
      stream.close();
      return;
    }
    const admission = this.#connections.admit(tenant, () => true);
    if (typeof admission === "object") admission.evict.stream.abort();
    const connection: ApiConnection = new ApiConnection(stream, {
      http2: this.#http2,
      tenant,
      authorize: () => this.#authorize(stream),
      onCall: () => this.#threadTime.charge(tenant, UNMEASURED_MS),
      onClose: () => {
        this.#connections.delete(tenant, connection);
        this.#stale.delete(connection);
      },
    });
    this.#connections.add(tenant, connection);
    stream.start((deliver) => {
      const waitMs = this.#runWithin(tenant, stream, deliver);
      // All waiting connections of a tenant wake up, so their number stretches the wait.
      return waitMs === 0 ? 0 : waitMs + [...this.#connections.of(tenant)].length;
    });
  }

  /** Runs the task and returns 0, or returns the milliseconds until that budget has time again. */
  #runWithin(budget: string, stream: UnixStream, task: () => void): number {
    const { clock } = this.#deps;
    const waitMs = this.#threadTime.take(budget, 0);
    if (waitMs > 0) return waitMs;
    const startMs = clock.nowMs();
    this.#guard(stream, task);
    this.#threadTime.charge(budget, clock.nowMs() - startMs);
    return 0;
  }

  #authorize({ peer }: UnixStream): Result<MethodInput, GrpcFailure> {
    const { snapshot, keys } = this.#state;
    const attested = this.#attestor.attest(peer, snapshot);
    if (!attested.ok) return denied(attested.error);
    const workload = attested.value;
    if (workload.workloadApi === undefined)
      return denied(`Workload ${nameOf(workload)} does not set workloadApi`);
    // The server issues a certificate only within the grant, and revokes it when the grant ends.
    const svid = keys.identities.find(({ identity }) => identity === workload.identity);
    if (svid === undefined || this.#deps.revocations.isRevoked(svid))
      return denied(`this host has no valid certificate for ${workload.identity}; check its grant`);
    const { trustDomain } = snapshot;
    return ok({
      workload,
      svid,
      roots: keys.trustBundle.map(rootOf),
      trustDomain,
      jwtSvids: this.#jwtSvids,
    });
  }

  #refreshAll(): void {
    for (const one of this.#connections.all()) this.#stale.add(one);
    this.#refreshedMs = this.#deps.clock.nowMs();
    this.#refreshNext();
  }

  /** Pauses after each connection, because gossip runs on this thread. */
  #refreshNext(): void {
    const { clock, timers } = this.#deps;
    const [next] = this.#stale;
    this.#timer?.cancel();
    if (next === undefined) {
      this.#timer = timers.after(REFRESH_MS, () => this.#refreshAll());
      return;
    }
    this.#stale.delete(next);
    if (this.#runWithin(`streams of ${next.tenant}`, next.stream, () => next.refresh()) > 0)
      this.#stale.add(next);
    this.#timer = timers.after(1, () =>
      clock.nowMs() - this.#refreshedMs < REFRESH_MS ? this.#refreshNext() : this.#refreshAll(),
    );
  }

  #guard(stream: UnixStream, task: () => void): void {
    try {
      task();
    } catch (cause) {
      this.#http2.bug(cause);
      stream.abort();
    }
  }
}
