// Tests the main thread's listeners with a backlog of several batches.
import { expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { createServer } from "node:net";
import { isBun } from "#agent/os/sys/runtime.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { acceptInBatches, BATCH_MAX } from "./accept-in-batches.ts";
import { listenOn } from "./listening-socket.ts";

test("timers run between batches, and no connection is lost", async () => {
  const [port, total] = [await freePort(), 3 * BATCH_MAX + 1];
  const fd = listenOn("127.0.0.1", port);
  execFileSync("bash", ["-c", `for i in {1..${total}}; do : >/dev/tcp/127.0.0.1/${port}; done`]);
  let accepted = 0;
  const server = createServer((socket) => {
    accepted++;
    socket.destroy();
  });
  const { close } = acceptInBatches(server, fd, 10);
  try {
    while (accepted < total) {
      const before = accepted;
      await new Promise((resolve) => setTimeout(resolve, 1));
      if (isBun) expect(accepted - before).toBeLessThan(2 * BATCH_MAX);
    }
  } finally {
    close();
  }
});
