// The main thread's record of one data thread, and the dependencies of data-threads.ts.

import type { Clock, Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PendingQueries } from "#agent/contracts/mesh/pending-queries.ts";
import type { LineConsumer } from "#agent/observe/logs/line-consumer.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";
import type { SeriesAnnouncement } from "#agent/observe/metrics/series.ts";
import type { LeftBehind } from "#agent/os/loop/leaked-fds.ts";
import type { FileSearch } from "#agent/os/tls/credential-files.ts";
import type { JwksUpdate } from "#agent/policy/jwt/jwks-cache.ts";
import type { OidcQuery, OidcResult } from "#agent/policy/oidc/session.ts";
import type { ResolutionEvent, ResolvedHost } from "#agent/policy/resolved-hosts.ts";
import type { ReadinessByKey, Snapshot } from "#agent/policy/snapshot.ts";
import type { QuotaFromThread } from "#agent/quota/messages.ts";
import type { ScaledThread } from "./autoscaler.ts";
import type { HandoverFromThread } from "./handover-messages.ts";
import { SnapshotFeed } from "./snapshot-feed.ts";
import { StallDetector } from "./stall-detector.ts";
import type { ThreadDemandConfig } from "./thread-demand.ts";
import type {
  HeartbeatEvent,
  PluginUnavailable,
  ThreadConfig,
  ThreadEvents,
  ThreadHandle,
  ThreadSnapshot,
} from "./thread-messages.ts";
import type { QueriedThread } from "./thread-queries.ts";

export interface DataThreadsDeps {
  spawn(events: ThreadEvents): ThreadHandle;
  readonly accessLines: Pick<LineConsumer, "onEvent" | "onThreadExit">;
  writeAudit(owner: string, lines: string): void;
  /** See FromThread. */
  onHostLost(host: string): void;
  /** See agent/control/supervisor/call-store.ts. */
  onNewCall?(): void;
  /** See UnreachablePeers.suspect(). */
  onPeerSilent(address: string): void;
  readinessOverrides(): ReadinessByKey;
  failingEndpoints(): Snapshot["failing"];
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  log: Log;
  /**
   * Closes a dead thread's sockets and releases its memory. `sets` are the listener sets that it
   * held.
   */
  closeLeftBehind(left: LeftBehind, sets: readonly number[]): void;
  /** Called when a thread exits after scaling down, or has shrunk its heap after a load. */
  onLoadEnded(): void;
  /** The DNS cache for endpoint host names: agent/control/host/dns-cache.ts. */
  readonly names: {
    used(name: string): void;
    onLookupEvent(event: ResolutionEvent): void;
    readonly results: readonly ResolvedHost[];
    readonly wanted: readonly string[];
  };
  /** See agent/control/plugins/plugin-modules.ts. It has a value once a snapshot has had a plug-in. */
  readonly plugins?: {
    readonly value:
      | {
          resolve(snapshot: Snapshot): ThreadSnapshot;
          onUnavailable(report: PluginUnavailable): void;
        }
      | undefined;
  };
  /** Keys of JWT issuers: agent/control/identity/jwks-refresher.ts. */
  readonly issuerKeys: {
    wanted(url: string): void;
    readonly keySets: readonly JwksUpdate[];
  };
  /** Another program may have changed the host's configuration. */
  onHostChanged(): void;
  watchFiles?(searches: readonly FileSearch[]): void;
  onHeartbeatEvent(event: HeartbeatEvent): void;
  /** See agent/control/upgrade/relay-moves.ts. */
  onMoving?(thread: Thread, message: HandoverFromThread): void;
  serveOidc?(query: OidcQuery): Promise<OidcResult> | undefined;
  onQuota?(thread: Thread, message: QuotaFromThread): void;
  /** All threads serve this version. */
  onServing(epoch: number, version: number): void;
  onSeries?(series: SeriesAnnouncement): void;
  /** Reports a fatal error. The message is for the operator. */
  onFatal(error: Error): void;
}

/** One thread's metric values and their names. */
export interface ThreadSeries extends TableView {
  series: SeriesAnnouncement[];
}

/** Settings for thread autoscaling. */
export interface Autoscaling extends ThreadDemandConfig {
  /** See ThreadAutoscalerDeps. */
  spareCoreTimeMs(): number | undefined;
  configOf(index: number): ThreadConfig;
}

export interface Thread extends ScaledThread, QueriedThread {
  readonly handle: ThreadHandle;
  readonly feed: SnapshotFeed;
  config: ThreadConfig;
  series: ThreadSeries | undefined;
  serving: { epoch: number; version: number };
  /** The `requestId` of the last `revoked` message that it has applied. */
  revokedId?: number;
  tid: number | undefined;
  descriptors: LeftBehind["descriptors"] | undefined;
  resources: LeftBehind["resources"];
  /** True once the thread was asked to exit. */
  isEnding: boolean;
  /** Its heartbeat counter at the last ping. */
  beatAtPing: number | undefined;
  readonly stallDetector: StallDetector;
}

export const beatOf = ({ beat }: ThreadConfig): number => Atomics.load(new Int32Array(beat), 0);

/** The record of a thread that has just been spawned and has received no message. */
export const newThread = (
  serial: number,
  config: ThreadConfig,
  handle: ThreadHandle,
  timers: Timers,
): Thread => ({
  serial,
  tid: undefined,
  stage: config.opensListeners ? "serving" : "loading",
  handle,
  feed: new SnapshotFeed((piece) => handle.send({ type: "snapshot", piece })),
  config,
  series: undefined,
  serving: { epoch: -1, version: -1 },
  isDrained: false,
  descriptors: undefined,
  resources: { mappings: [], descriptors: [] },
  queries: new PendingQueries(timers, (query) => handle.send(query)),
  isEnding: false,
  beatAtPing: undefined,
  stallDetector: new StallDetector(config.beat),
});
