// Entry point of the thread that waits for the disk in place of the main thread.
// agent/os/process/blocking-calls.ts starts it.
import {
  type BlockingRequest,
  type BlockingResponse,
  callHere,
} from "#agent/os/process/blocking-calls.ts";

declare const self: {
  onmessage: ((event: { data: BlockingRequest }) => void) | null;
  postMessage(response: BlockingResponse): void;
};

self.onmessage = async ({ data: { id, name, args } }) => {
  const [result] = await Promise.allSettled([callHere(name, args)]);
  self.postMessage({ id, ...result });
};
