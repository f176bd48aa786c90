// Entry point of the thread that waits for the disk in place of the main thread.
// agent/os/process/blocking-calls.ts starts it.
import {
  type BlockingRequest,
  type BlockingResponse,
  callHere,
  OS_CALLS,
} from "#agent/os/process/blocking-calls.ts";
import { collectGarbage } from "#agent/os/sys/memory.ts";
import { UNDO_CALLS } from "#agent/redirect/undo-records.ts";

const CALLS = { ...OS_CALLS, ...UNDO_CALLS };

declare const self: {
  onmessage: ((event: { data: BlockingRequest }) => void) | null;
  postMessage(response: BlockingResponse): void;
};

/** Each program leaves the buffers of its pipes, and the runtime would keep 32 MB of them. */
const COLLECT_AFTER_MS = 5_000;
let collection: ReturnType<typeof setTimeout> | undefined;

self.onmessage = async ({ data: { id, name, args } }) => {
  const [result] = await Promise.allSettled([callHere(CALLS, name, args)]);
  self.postMessage({ id, ...result });
  clearTimeout(collection);
  collection = setTimeout(collectGarbage, COLLECT_AFTER_MS);
};
