// Bounds the live heap of an agent, which every host pays for. Raise a bound only for a feature that
// most hosts use, and load the others lazily (docs/design/threads.md).
import { expect, test } from "bun:test";

test.each([
  ["the main thread's code", 5_800_000],
  ["a data thread's code", 4_900_000],
  ["a service of a small mesh", 5_500],
  ["a service of a large mesh", 750],
  ["a peer's endpoint", 1_400],
  ["a peer in the gossip pool", 240],
])(
  "%s takes less than %d bytes of heap",
  async (part, bytesMax) => {
    const { stdout } = Bun.spawn([process.execPath, "test/support/base/live-heap.ts", part], {
      env: {},
      stderr: "inherit",
    });
    // Far less would mean that the measurement has lost its subject.
    expect(Number(await stdout.text())).toBeWithin(bytesMax / 4, bytesMax);
  },
  60_000,
);
