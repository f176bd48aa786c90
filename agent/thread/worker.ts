// Starts a data thread: its data path (data-path.ts), then its listeners (listeners.ts), then its
// event loop. Contains no policy logic. messages.ts dispatches the messages from the main thread.

import { Lazy } from "#agent/base/lazy.ts";
import { limitsReads } from "#agent/base/net/window-budget.ts";
import { HOST_CHANGES_SLOT } from "#agent/base/slots.ts";
import type {
  FromThread,
  ThreadConfig,
  ToThread,
} from "#agent/control/supervisor/thread-messages.ts";
import { renewCachedReads, useCachedReads } from "#agent/os/files/cached-reads.ts";
import { HostChanges } from "#agent/os/host/host-changes.ts";
import { releaseSockets } from "#agent/os/loop/leaked-fds.ts";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { HeapTrimmer } from "#agent/os/sys/heap-trimmer.ts";
import { collectGarbage, collectYoungGarbage, shrinkHeap } from "#agent/os/sys/memory.ts";
import { onUnwatchedFiles } from "#agent/os/tls/credential-files.ts";
import { makeDataPath } from "./data-path.ts";
import { Drain } from "./drain.ts";
import { HeartbeatSender } from "./heartbeats.ts";
import type { ListeningThread } from "./listeners.ts";
import { openListeners } from "./listeners.ts";
import { messageHandler } from "./messages.ts";
import { Rebalancer } from "./rebalance.ts";
import { snapshotReceiver } from "./snapshots.ts";

declare const self: {
  postMessage(message: FromThread): void;
};

const send = (message: FromThread): void => self.postMessage(message);

/**
 * The loop's epoll set lists every socket that the thread has opened, so it also serves to unwind a
 * failed start. After any error but CannotListen the thread dies, and the main thread does that.
 */
function startThread(config: ThreadConfig): (message: ToThread) => void {
  useCachedReads();
  onUnwatchedFiles((searches) => send({ type: "watch_files", searches }));
  const loop = new Loop({ usesUring: config.usesUring });
  try {
    return run(openListeners(makeDataPath({ config, loop, send, fail })));
  } catch (error) {
    if (error instanceof CannotListen) releaseSockets(loop.descriptors);
    throw error;
  }
}

/** Adds the work between the loop's iterations, and starts the loop. */
function run(thread: ListeningThread): (message: ToThread) => void {
  const { config, loop, plane, streams, network, meshTls, mover, metrics, logs, bug } = thread;
  const lookups = new Lazy(async () => {
    const { startLookups } = await loop.waitFor(import("./lookups.ts"));
    return startLookups(loop, network, config, {
      metrics,
      bug,
      report: (event) => send({ type: "lookup_event", event }),
    });
  });
  const drain = new Drain(thread);
  const rebalancer = new Rebalancer({
    ...thread,
    end: () => drain.begin(),
    hasOthers: () =>
      (thread.datagrams.proxy.value?.accepted ?? 0) > 0 ||
      meshTls.handshakes > 0 ||
      !mover.isDrained,
  });
  const trimmer = new HeapTrimmer({
    loop,
    releaseBuffers: () => {
      logs.releaseMemory();
      streams.releaseMemory();
      plane.context.releaseMemory();
    },
    collectGarbage,
    collectYoungGarbage,
    shrinkHeap: () => {
      shrinkHeap();
      loop.yieldSoon(); // the runtime shrinks only while none of our code runs
    },
    releaseFreePages: () => loop.sleepInRuntime(),
    onLoadEnded: () => send({ type: "load_ended" }),
    isBacklogged: () => limitsReads(loop.budget),
  });
  loop.onIdle = () => trimmer.onIdle();
  const pulse = new Int32Array(config.beat);
  const beat = (): void => {
    pulse[0] = (pulse[0] as number) + 1;
  };
  const heartbeatSender = new HeartbeatSender(
    loop,
    beat,
    (event) => send({ type: "heartbeat_event", event }),
    config.demo?.address,
  );
  loop.onProgress = beat;
  loop.onIterationEnd = () => {
    beat();
    logs.access.flushAudits();
    thread.sets.listenForResumption(streams.needsListener);
    rebalancer.poll();
    drain.poll();
    trimmer.poll();
  };
  if (config.watchesHost)
    new HostChanges(loop, () => {
      thread.slots.add(HOST_CHANGES_SLOT, 1);
      void loop.waitFor(renewCachedReads());
      send({ type: "host_changed" });
    });
  const snapshots = snapshotReceiver(thread, () => trimmer.noteGarbage());
  loop.start().catch(bug);
  const parts = { ...thread, ...snapshots, lookups, heartbeatSender, rebalancer, drain };
  const handle = messageHandler(parts);
  return (message) => {
    loop.scheduler.charge(); // no workload pays for a snapshot
    handle(message);
  };
}

let handleMessage: ((message: ToThread) => void) | undefined;
/** Receives the messages of the main thread. The first one is `start`. */
export function onMessage(data: ToThread): void {
  try {
    if (data.type === "start") handleMessage = startThread(data.config);
    else handleMessage?.(data);
  } catch (error) {
    fail(error);
  }
}

/**
 * Rethrows, so that the thread is replaced. A port in use would fail a replacement too, so it is
 * reported as fatal.
 */
function fail(error: unknown): void {
  if (!(error instanceof CannotListen)) throw error;
  handleMessage = undefined;
  send({ type: "cannot_listen", reason: error.message });
}
