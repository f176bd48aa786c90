// Detects buffer leaks: counts the buffers that were taken from a pool and not returned.
import type { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";

interface Pool {
  take(bytes: number): Uint8Array;
  give(buffer: Uint8Array): void;
}

export function countLent(pool: Pool): () => number {
  let lent = 0;
  const take = pool.take.bind(pool);
  const give = pool.give.bind(pool);
  pool.take = (bytes) => {
    lent++;
    return take(bytes);
  };
  pool.give = (buffer) => {
    lent--;
    give(buffer);
  };
  return () => lent;
}

/** Returns a function that is 0 only if the host has no lent buffer and no backlog. */
export function countLeft({ plane, muxBudget, proxyBudget }: MeshFixture["client"]): () => number {
  const lent = countLent(plane.context.buffers);
  return () => lent() || muxBudget.backlog || proxyBudget.backlog;
}
