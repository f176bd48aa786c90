// Writes lines to the named pipe (fifo(7)) of `nft -i`. Opening it and updating its times may wait for
// the disk, so call these through agent/os/process/blocking-calls.ts.
import { closeSync, constants, fstatSync, openSync, writeSync } from "node:fs";
import { Serial } from "#agent/base/serial.ts";
import { sendByInclude } from "./nft-include.ts";

const POLL_MS = 10;

/** A long line may take several writes, and no other line must come between them. */
const writes = new Serial();

/**
 * Resolves to false if no process reads the pipe. Rejects if the reader ends, or does not take a line
 * within `lineMsMax`.
 */
export async function writeToPipe(
  path: string,
  lines: readonly string[],
  lineMsMax: number,
): Promise<boolean> {
  const fd = openPipe(path);
  if (fd === undefined) return false;
  try {
    const write = (line: string) => writeLine(fd, line, lineMsMax);
    let canInclude = true;
    for (const line of lines)
      await writes.run(async () => {
        canInclude &&= await sendByInclude(fd, line, write);
        if (!canInclude) await write(line);
      });
    return true;
  } finally {
    closeSync(fd);
  }
}

function openPipe(path: string): number | undefined {
  const flags = constants.O_WRONLY | constants.O_NONBLOCK | constants.O_NOFOLLOW;
  try {
    const fd = openSync(path, flags);
    if (fstatSync(fd).isFIFO()) return fd;
    closeSync(fd);
  } catch {
    // ENOENT: no reader has run yet. ENXIO: it died.
  }
  return undefined;
}

async function writeLine(fd: number, line: string, msMax: number): Promise<void> {
  let left = Buffer.from(`${line}\n`);
  for (let waitedMs = 0; ; waitedMs += POLL_MS) {
    try {
      // A nearly full pipe accepts only part of a write longer than PIPE_BUF.
      while (left.length > 0) left = left.subarray(writeSync(fd, left));
      return;
    } catch (error) {
      const isFull = (error as NodeJS.ErrnoException).code === "EAGAIN";
      if (!isFull || waitedMs > msMax) throw error;
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    }
  }
}
