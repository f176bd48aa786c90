// Tests the admin socket after a stall of the main thread. suites.test.ts runs it under Deno too.
import { expect, test } from "bun:test";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { listenLocally } from "#agent/os/tcp/listening-socket.ts";
import { serveLocally } from "#agent/os/tcp/local-http.ts";

/** Longer than the timeout for a request. */
const STALL_MS = 5_500;
const stall = (ms: number) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

test("a request that arrived during two stalls of the server is served", async () => {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-stalled-"));
  const path = join(directory, "admin");
  const server = serveLocally(
    listenLocally(path),
    () => ({ status: 200, contentType: "text/plain", body: "served" }),
    (accept) =>
      createServer((socket) => {
        accept(socket);
        // Deno runs timers twice before it reads the new connection.
        setTimeout(() => setImmediate(() => stall(600)), STALL_MS - 100);
        stall(STALL_MS);
      }),
  );
  try {
    const { stdout } = await promisify(execFile)("curl", ["-sS", "--unix-socket", path, "admin/"]);
    expect(stdout).toBe("served");
  } finally {
    server.close();
    rmSync(directory, { recursive: true });
  }
}, 60_000);
