// What the data path of a thread is given: sockets, time, randomness, memory that threads share, and whom it tells.
import type { Clock, Random } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import type { Network, OriginalDestination } from "../../base/net/net.ts";
import type { Slots } from "../../base/slots.ts";
import type { TimerWheel } from "../../base/timer-wheel.ts";
import type { AccessLog } from "../../observe/logs/access-log.ts";
import type { DenialLog } from "../../observe/logs/denial-log.ts";
import type { SeriesTable } from "../../observe/metrics/series.ts";
import type { VerifyDeps } from "../../policy/jwt/validate.ts";
import type { Http2Deps } from "../../protocol/http2/thread-state.ts";
import type { KeyedBuckets } from "../../resilience/keyed-buckets.ts";

/** For tokens of end users. */
export interface TokenDeps {
  readonly verify: VerifyDeps["verify"];
  /** Some token needs newer keys than are known of that URL; hearKeys() follows, always. */
  requestKeys(url: string): void;
  /** See TokenDeskDeps. */
  onJudging?(): void;
}

export interface DataPlaneDeps {
  readonly network: Network;
  /** What its HTTP/2 connections share. */
  readonly http2: Http2Deps;
  readonly clock: Clock;
  readonly wheel: TimerWheel;
  readonly random: Random;
  readonly slots: Slots;
  /** Rate limits' buckets of callers; the agent's, as slots are. */
  readonly buckets: KeyedBuckets;
  readonly metrics: SeriesTable;
  readonly accessLog: AccessLog;
  readonly decisions: DenialLog;
  readonly log: Log;
  readonly tokens: TokenDeps;
  /** Is this an address of this host now, whatever the snapshot knows? */
  isLocalAddress(address: string): boolean;
  /** The uid behind a connection of a local program, if the kernel still knows it: to share by, never to trust. */
  userOf(from: OriginalDestination, to: OriginalDestination): number | undefined;
  /** Somebody dials an endpoint of that name; hearNames() follows, now or later. */
  useName(name: string): void;
  /** The agent has more connections than it may: the other threads drop silent ones (DataPlane.shed). */
  shedElsewhere(): void;
  /** The answer to an ACME authority that asks for this token (challenge.ts). Absent: no gateway runs here. */
  challengeResponse?(token: string): string | undefined;
  /** A bug of ours was caught at a connection's root; the connection is gone, the rest goes on. */
  bug(error: unknown): void;
}
