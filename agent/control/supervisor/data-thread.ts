// One data thread as the main thread knows it, and what data-threads.ts is given to run them.

import type { Clock, Timers } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import type { ThreadCalls } from "../../observe/logs/taps.ts";
import type { TableView } from "../../observe/metrics/prometheus.ts";
import type { SeriesAnnouncement } from "../../observe/metrics/series.ts";
import type { LeftBehind } from "../../os/loop/leaked-fds.ts";
import type { KeptDescriptor } from "../../os/process/sd-notify.ts";
import type { RedirectedCall } from "../../os/tcp/original-destinations.ts";
import type { ToldKeys } from "../../policy/jwt/jwks-cache.ts";
import type { NameNews, ToldName } from "../../policy/resolved-hosts.ts";
import type { LogDestination } from "../../policy/telemetry.ts";
import type { GrownThread } from "./autoscaler.ts";
import type { MovingFromThread } from "./moving-messages.ts";
import { SnapshotFeed } from "./snapshot-feed.ts";
import { Pulse } from "./stall-detector.ts";
import type { HeartbeatNews, ThreadConfig, ThreadEvents, ThreadHandle } from "./thread-messages.ts";

export interface DataThreadsDeps {
  spawn(events: ThreadEvents): ThreadHandle;
  writeAccess(lines: string, dropped: number, to: LogDestination | undefined): void;
  /** See agent/control/admin/tap.ts. */
  onWatched?(turn: number, calls: ThreadCalls): void;
  /** See FromThread. */
  onHostLost(host: string): void;
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  log: Log;
  /** Closes the sockets of a thread that runs no more, and gives its memory back. `sets`: whose listeners it had. */
  closeLeftBehind(left: LeftBehind, sets: readonly number[]): void;
  /** A thread ended that was not needed any more. */
  onFewer(): void;
  /** Host names of endpoints: agent/control/host/dns-cache.ts. */
  readonly names: {
    used(name: string): void;
    hear(news: NameNews): void;
    readonly told: readonly ToldName[];
    readonly wanted: readonly string[];
  };
  /** Keys of token issuers: agent/control/identity/jwks-refresher.ts. */
  readonly issuerKeys: {
    wanted(url: string): void;
    readonly told: readonly ToldKeys[];
  };
  /** Another program may have changed the host. */
  onHostChanged(): void;
  onHeartbeatNews(news: HeartbeatNews): void;
  /** See agent/control/upgrade/relay-moves.ts. */
  onMoving?(thread: Thread, message: MovingFromThread): void;
  /** All threads serve this version. */
  onServing(epoch: number, version: number): void;
  onSeries?(series: SeriesAnnouncement): void;
  /** The agent cannot go on; the error says why, for the operator. */
  onUnable(error: Error): void;
}

/** One thread's numbers and what they are called. */
export interface ThreadSeries extends TableView {
  series: SeriesAnnouncement[];
}

/** Threads that come and go. */
export interface Growth {
  readonly most: number;
  /** See ThreadDemandConfig. */
  readonly quietMs: number;
  configOf(index: number): ThreadConfig;
}

export interface Thread extends GrownThread {
  readonly handle: ThreadHandle;
  readonly feed: SnapshotFeed;
  config: ThreadConfig;
  series: ThreadSeries | undefined;
  serving: { epoch: number; version: number };
  isDrained: boolean;
  tid: number | undefined;
  descriptors: LeftBehind["descriptors"] | undefined;
  belongings: LeftBehind["belongings"];
  /** Who waits for its sockets. */
  tellSockets: ((sockets: readonly KeptDescriptor[]) => void) | undefined;
  /** Callers that wait for the list of redirected connections. */
  tellCalls: ((calls: readonly RedirectedCall[]) => void) | undefined;
  /** Who waits until it takes nothing any more. */
  tellEnded: (() => void) | undefined;
  /** Told to end. */
  isEnding: boolean;
  /** Its beat when it was last asked for a sign of life. */
  askedAt: number | undefined;
  readonly pulse: Pulse;
}

export const beatOf = ({ beat }: ThreadConfig): number => Atomics.load(new Int32Array(beat), 0);

/** It has just been started, and told nothing. */
export const newThread = (life: number, config: ThreadConfig, handle: ThreadHandle): Thread => ({
  life,
  tid: undefined,
  stage: config.opensListeners ? "serves" : "loads",
  handle,
  feed: new SnapshotFeed((piece) => handle.send({ type: "snapshot", piece })),
  config,
  series: undefined,
  serving: { epoch: -1, version: -1 },
  isDrained: false,
  descriptors: undefined,
  belongings: { mappings: [], descriptors: [] },
  tellSockets: undefined,
  tellCalls: undefined,
  tellEnded: undefined,
  isEnding: false,
  askedAt: undefined,
  pulse: new Pulse(config.beat),
});
