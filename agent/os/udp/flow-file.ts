// The file that holds the records of UDP flows (agent/proxy/udp/flow-file/file-record.ts). The main thread
// opens it, so that a dead data thread leaks no descriptor. All access goes through libc, because
// Deno's node:fs rejects the descriptors of other threads.
import { constants } from "node:fs";
import type { Log } from "#agent/base/log.ts";
import type { SharedFile } from "#agent/base/shared-file.ts";
import { openLibrary } from "#agent/os/sys/ffi.ts";

const O_CLOEXEC = 0o2_000_000;

type Transfer = (fd: number, bytes: Uint8Array, length: number, offset: number) => number;

/** Opens or creates the file for the life of the process. Returns -1 on failure. */
export function openFlowFile(path: string): number {
  const { open } = openLibrary("libc.so.6", { open: "i32 bytes i32 i32" }) as unknown as {
    open(path: Uint8Array, flags: number, mode: number): number;
  };
  const { O_RDWR, O_CREAT, O_NOFOLLOW } = constants;
  return open(Buffer.from(`${path}\0`), O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0o600);
}

/** `fd` is the result of openFlowFile(). Logs the first failed write. */
export function flowFileAt(fd: number, log: Log): SharedFile {
  const { pread, pwrite } = openLibrary("libc.so.6", {
    pread: "i32 i32 bytes word word",
    pwrite: "i32 i32 bytes word word",
  }) as unknown as Record<"pread" | "pwrite", Transfer>;
  let hasWarned = false;
  return {
    read: (into, offset) => void pread(fd, into, into.length, offset),
    write(bytes, offset) {
      if (pwrite(fd, bytes, bytes.length, offset) === bytes.length || hasWarned) return;
      hasWarned = true;
      log.warn("cannot record UDP flows; an upgrade or a restart may change their endpoints", {
        hint: "check the free space and the permissions of the admin socket's directory",
      });
    },
  };
}
