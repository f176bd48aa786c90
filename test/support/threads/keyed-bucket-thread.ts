// A worker thread that races other threads for each of many new keys. It requests two tokens per
// key, and reports how many it got.
import { KeyedBuckets } from "#agent/resilience/keyed-buckets.ts";
import { rateOf } from "#agent/resilience/token-bucket.ts";

declare function postMessage(granted: number): void;
declare const self: { onmessage: ((event: { data: Params }) => void) | null };

const SPINS_MAX = 2_000;

interface Params {
  readonly memory: SharedArrayBuffer;
  readonly seed: readonly [number, number];
  /** A barrier of one Int32, which counts the threads' arrivals at the next key. */
  readonly arrivals: SharedArrayBuffer;
  readonly threads: number;
  readonly keys: number;
  readonly burst: number;
}

self.onmessage = ({ data: { memory, seed, arrivals, threads, keys, burst } }) => {
  const buckets = new KeyedBuckets(seed, memory);
  const rate = rateOf(1, 86_400_000 / burst, burst); // The buckets do not refill while the test runs.
  const arrived = new Int32Array(arrivals);
  let granted = 0;
  for (let key = 0; key < keys; key++) {
    Atomics.add(arrived, 0, 1);
    Atomics.notify(arrived, 0);
    // Spinning makes the threads start together. A thread sleeps only if the other one has no core.
    for (let spins = 0; ; spins++) {
      const count = Atomics.load(arrived, 0);
      if (count >= threads * (key + 1)) break;
      if (spins > SPINS_MAX) Atomics.wait(arrived, 0, count);
    }
    for (let i = 0; i < 2; i++) {
      const at = buckets.find(`key ${key}`, 1_000);
      if (at === undefined || buckets.take(at, rate, 1_000) === 0) granted++;
    }
  }
  postMessage(granted);
};
