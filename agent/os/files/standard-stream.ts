// Non-blocking writes to standard output and error. The runtime's own streams block on a full pipe
// or a stalled journald, and the watchdog would then kill the agent. O_NONBLOCK would affect other
// processes that share the descriptor. So each write follows a poll(2) and fits the space that
// POLLOUT guarantees. poll(2) says nothing about a regular file, so the thread pool writes to one.

import { fstatSync, writeFile, writeSync } from "node:fs";
import { Backoff } from "#agent/base/backoff.ts";
import type { LineWriter } from "#agent/base/log.ts";
import { mapArena, openLibrary } from "#agent/os/sys/ffi.ts";
import { isBun } from "#agent/os/sys/runtime.ts";

/** Pipe writes up to this size are atomic, so lines of an old and a new process do not mix. */
const PIPE_BUF = 4_096;
const POLLOUT = 4;
const LINE_FEED = 10;
/** The pause doubles while the reader consumes nothing. */
const PAUSE = { baseMs: 1, maxMs: 256 };

let canWrite: ((fd: number) => boolean) | undefined;

function openPoll(): (fd: number) => boolean {
  const { poll } = openLibrary("libc.so.6", { poll: "i32 at word i32" });
  const { base, words } = mapArena(4_096);
  return (fd) => {
    words.set([fd, POLLOUT]);
    return poll(base, 1, 0) > 0; // also after an error, which the write then reports
  };
}

export function standardStream(fd: 1 | 2): LineWriter {
  if (fstatSync(fd).isFile()) return { write: (lines) => writeInPool(fd, lines) };
  const write = (bytes: Buffer, stall?: Backoff): Promise<void> | undefined => {
    const rest = writeSome(fd, bytes);
    if (rest instanceof Error) return Promise.reject(rest);
    if (rest.length === 0) return undefined;
    const backoff =
      stall !== undefined && rest.length === bytes.length ? stall : new Backoff(PAUSE);
    return new Promise((resolve) =>
      setTimeout(() => resolve(write(rest, backoff)), backoff.nextMs()),
    );
  };
  return { write: (lines) => write(lines) };
}

type DenoStreams = Record<"stdout" | "stderr", { write(bytes: Uint8Array): Promise<number> }>;

/** Deno's node:fs would write on the calling thread. */
async function writeInPool(fd: 1 | 2, bytes: Buffer): Promise<void> {
  if (isBun)
    return await new Promise((resolve, reject) =>
      writeFile(fd, bytes, (error) => (error ? reject(error) : resolve())),
    );
  const { stdout, stderr } = (globalThis as unknown as { Deno: DenoStreams }).Deno;
  for (let at = 0; at < bytes.length; )
    at += await (fd === 1 ? stdout : stderr).write(bytes.subarray(at));
}

/** Returns the bytes that could not be written yet. */
function writeSome(fd: number, bytes: Buffer): Buffer | Error {
  canWrite ??= openPoll();
  let rest = bytes;
  try {
    while (rest.length > 0 && canWrite(fd)) {
      const piece = rest.subarray(0, PIPE_BUF);
      rest = rest.subarray(
        writeSync(fd, piece, 0, piece.lastIndexOf(LINE_FEED) + 1 || piece.length),
      );
    }
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code !== "EAGAIN") return cause as Error;
  }
  return rest;
}
