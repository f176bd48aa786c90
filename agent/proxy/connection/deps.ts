// The dependencies injected into a thread's data plane: sockets, time, randomness, shared memory,
// logs and metrics.

import type { Clock, Random } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import type {
  Network,
  OriginalDestination,
  SocketOwner,
  TerminateMeshTls,
} from "#agent/base/net/net.ts";
import type { Scheduler } from "#agent/base/scheduler.ts";
import type { Slots } from "#agent/base/slots.ts";
import type { TimerWheel } from "#agent/base/timer-wheel.ts";
import type { HostFirewall } from "#agent/contracts/hosts/firewall-probe.ts";
import type { AccessLog } from "#agent/observe/logs/access-log.ts";
import type { DenialLog } from "#agent/observe/logs/denial-log.ts";
import type { SeriesTable } from "#agent/observe/metrics/series.ts";
import type { JwtVerifierDeps } from "#agent/policy/jwt/verifier.ts";
import type { Http2Deps } from "#agent/protocol/http2/thread-state.ts";
import type { KeyedBuckets } from "#agent/resilience/keyed-buckets.ts";

/** Dependencies for verifying end users' JWTs. */
export interface TokenDeps extends Pick<JwtVerifierDeps, "digest" | "verify" | "onVerifying"> {
  /**
   * Requests a JWKS refresh, because a token needs newer keys than those cached for this URL. A
   * call of onKeys() always follows.
   */
  requestKeys(url: string): void;
}

export interface DataPlaneDeps {
  readonly network: Network;
  readonly terminateMeshTls: TerminateMeshTls;
  /** State shared by the thread's HTTP/2 connections. */
  readonly http2: Http2Deps;
  readonly clock: Clock;
  readonly wheel: TimerWheel;
  readonly scheduler: Scheduler;
  readonly random: Random;
  readonly slots: Slots;
  /** Per-caller token buckets for rate limits. Shared by all threads, like the slots. */
  readonly buckets: KeyedBuckets;
  readonly metrics: SeriesTable;
  readonly accessLog: AccessLog;
  readonly decisions: DenialLog;
  readonly log: Log;
  readonly tokens: TokenDeps;
  /** True if the address currently belongs to this host, regardless of the snapshot. */
  isLocalAddress(address: string): boolean;
  /** Absent if the agent runs without a redirect. */
  readonly firewall?: HostFirewall | undefined;
  /** The local address that the kernel gives a socket to `address`, unless its program binds one. */
  defaultSourceTo(address: string): string | undefined;
  /** True if connections wait in the accept queue of this host's TCP listener. */
  hasUnaccepted(listener: OriginalDestination): boolean;
  /** The owner of this host's TCP listener at that address. Undefined: there is none. */
  listenerUidAt(listener: OriginalDestination): number | undefined;
  /**
   * Returns the owner of a local program's connection, if the kernel still has it. Never use it
   * for authentication.
   */
  ownerOf(
    from: OriginalDestination,
    to: OriginalDestination,
    isUdp?: boolean,
  ): SocketOwner | undefined;
  /**
   * Reports that an endpoint with this host name is being dialled. A call of onNamesResolved()
   * follows, now or later.
   */
  useName(name: string): void;
  /**
   * Makes the other threads drop silent connections (DataPlane.shed), because the agent is over its
   * connection limit.
   */
  shedElsewhere(): void;
  /**
   * Returns the response to an ACME HTTP-01 challenge for this token (acme-challenge.ts). Absent if
   * no gateway runs here.
   */
  challengeResponse?(token: string): string | undefined;
  /**
   * Reports an internal error caught by a connection's error boundary. Only that connection is
   * lost.
   */
  bug(error: unknown): void;
}
