// Line-delimited JSON messages between two agent processes on one host. They use a unix socket in a
// directory that only the agent's user can open.
import { mkdirSync, rmSync } from "node:fs";
import type { Socket } from "node:net";
import { dirname } from "node:path";

export interface LineChannel<Out> {
  send(message: Out): void;
  /** Resolves when all sent messages have reached the kernel. No event follows. */
  close(): Promise<void>;
}

export interface LineEvents<In> {
  onMessage(message: In): void;
  /** The peer closed, was unreachable, or sent a line that is too long or invalid JSON. */
  onClose(): void;
}

/** Above the largest configuration (STORED_BYTES_MAX), and below the runtime's limit for strings. */
const LINE_CHARS_MAX = 768 << 20;

/** Throws if the directory cannot be made; `onError` reports a failed bind. */
export function listenForLines<In, Out>(
  path: string,
  accept: (channel: LineChannel<Out>) => LineEvents<In>,
  onError: (cause: Error) => void,
): { close(): void } {
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  rmSync(path, { force: true });
  const server = process.getBuiltinModule("node:net").createServer((socket) => {
    const events: LineEvents<In> = accept(channelOf<In, Out>(socket, () => events));
  });
  server.on("error", onError).listen(path);
  return {
    close() {
      server.close();
      rmSync(path, { force: true });
    },
  };
}

/** Removes the socket file if the listening process has exited. */
export function connectForLines<In, Out>(path: string, events: LineEvents<In>): LineChannel<Out> {
  const socket = process.getBuiltinModule("node:net").connect(path);
  socket.on("error", ({ code }: NodeJS.ErrnoException) => {
    if (code === "ECONNREFUSED" || code === "ENOENT") rmSync(path, { force: true });
  });
  return channelOf(socket, () => events);
}

function channelOf<In, Out>(socket: Socket, events: () => LineEvents<In>): LineChannel<Out> {
  let isClosed = false;
  let partialLine = "";
  const onLine = (line: string): void => {
    let message: In;
    try {
      message = JSON.parse(line);
    } catch {
      socket.destroy();
      return;
    }
    events().onMessage(message);
  };
  socket.setEncoding("utf8").on("data", (text: string) => {
    const lines = text.split("\n");
    lines[0] = partialLine + lines[0];
    partialLine = lines.pop() ?? "";
    if (partialLine.length > LINE_CHARS_MAX) socket.destroy();
    for (const line of lines) if (!isClosed && !socket.destroyed) onLine(line);
  });
  socket.on("error", () => socket.destroy());
  socket.on("close", () => {
    if (!isClosed) events().onClose();
    isClosed = true;
  });
  return {
    send(message) {
      if (!isClosed && !socket.destroyed) socket.write(`${JSON.stringify(message)}\n`);
    },
    close() {
      isClosed = true;
      if (socket.destroyed) return Promise.resolve();
      return new Promise((resolve) => socket.once("close", () => resolve()).end(() => resolve()));
    },
  };
}
