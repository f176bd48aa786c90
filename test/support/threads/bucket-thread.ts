// A worker thread that requests a given number of tokens from one shared bucket, and reports how
// many it got.
import { SharedSlots } from "#agent/base/slots.ts";
import { rateOf, takeToken } from "#agent/resilience/token-bucket.ts";

declare function postMessage(granted: number): void;
declare const self: { onmessage: ((event: { data: Params }) => void) | null };

interface Params {
  readonly memory: SharedArrayBuffer;
  readonly burst: number;
  readonly asks: number;
}

self.onmessage = ({ data: { memory, burst, asks } }) => {
  const slots = new SharedSlots(memory);
  const rate = rateOf(1, 86_400_000 / burst, burst); // The bucket does not refill while the test runs.
  let granted = 0;
  for (let i = 0; i < asks; i++) if (takeToken(slots, 0, rate, 1_000) === 0) granted++;
  postMessage(granted);
};
