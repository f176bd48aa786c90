// Entry point of a data thread. It loads worker.ts only after the thread has started, because Bun
// collects garbage once an entry point has loaded. With the data path on the heap, that takes 5 ms.
import type { ToThread } from "#agent/control/supervisor/thread-messages.ts";
import { withLateJit } from "#agent/os/sys/jit.ts";

declare const self: { onmessage: ((event: { data: ToThread }) => void) | null };

const early: ToThread[] = [];
self.onmessage = ({ data }) => void early.push(data);

// A rejection ends the thread, and the main thread replaces it.
setImmediate(async () => {
  const { onMessage } = await withLateJit(() => import("./worker.ts"));
  self.onmessage = ({ data }) => onMessage(data);
  for (const message of early.splice(0)) onMessage(message);
});
