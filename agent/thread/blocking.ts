// Entry point of the thread that waits for the disk in place of the main thread.
// agent/os/process/blocking-calls.ts starts it.
import {
  type BlockingRequest,
  type BlockingResponse,
  callHere,
  OS_CALLS,
} from "#agent/os/process/blocking-calls.ts";
import { UNDO_CALLS } from "#agent/redirect/undo-records.ts";

const CALLS = { ...OS_CALLS, ...UNDO_CALLS };

declare const self: {
  onmessage: ((event: { data: BlockingRequest }) => void) | null;
  postMessage(response: BlockingResponse): void;
};

self.onmessage = async ({ data: { id, name, args } }) => {
  const [result] = await Promise.allSettled([callHere(CALLS, name, args)]);
  self.postMessage({ id, ...result });
};
