// Bounds the time that the main thread spends on accepting connections.
// After a full batch, the runtime's copy of the socket closes briefly. Clients wait in the backlog.
import type { Server } from "node:net";
import { openLibc } from "#agent/os/sys/libc.ts";
import { isBun } from "#agent/os/sys/runtime.ts";
import { closeListener } from "./listening-socket.ts";

const F_DUPFD_CLOEXEC = 1030;
export const BATCH_MAX = 32;

export interface Accepting {
  /** Closes the server and the socket, but no connection. */
  close(): void;
  /** Call it after a repair of the socket, because Deno has stopped accepting. */
  restart(): void;
}

/** Makes `server` accept on the listening socket `fd`. */
export function acceptInBatches(server: Server, fd: number, pauseMs = 1): Accepting {
  let count = 0;
  let state: "paused" | "accepting" | "closed" = "paused";
  let timer: ReturnType<typeof setTimeout> | undefined;
  const startBatch = (): void => {
    count = 0;
    if (state !== "paused") return;
    const copy = openLibc().fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (copy < 0) timer = setTimeout(startBatch, pauseMs);
    else {
      state = "accepting";
      server.listen({ fd: copy });
    }
  };
  const stop = (next: typeof state): void => {
    clearTimeout(timer);
    if (state === "accepting") server.close();
    state = next;
  };
  server.on("connection", () => {
    // Deno does not stall, and its close() drops connections that it has accepted but not yet emitted.
    if (!isBun || state !== "accepting") return;
    if (++count === BATCH_MAX) stop("paused");
    if (count === 1 || count === BATCH_MAX) timer = setTimeout(startBatch, pauseMs);
  });
  startBatch();
  return {
    close() {
      if (state !== "closed") closeListener(fd);
      stop("closed");
    },
    restart() {
      if (state !== "accepting") return;
      stop("paused");
      timer = setTimeout(startBatch, pauseMs);
    },
  };
}

/** Like acceptInBatches(), for a TCP server that already listens on the runtime's own socket. Also close the server. */
export function continueInBatches(server: Server): () => void {
  const own = (server as { _handle?: { fd?: number } })._handle?.fd ?? -1;
  const fd = isBun ? openLibc().fcntl(own, F_DUPFD_CLOEXEC, 0) : -1;
  if (fd < 0) return () => {};
  server.close();
  return acceptInBatches(server, fd).close;
}
