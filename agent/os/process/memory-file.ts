// Anonymous files (memfd_create(2)), which pass bytes to another process without a disk. All access
// goes through libc, because Deno's node:fs rejects descriptors that it did not open.
import { openLibrary } from "#agent/os/sys/ffi.ts";
import { openLibc } from "#agent/os/sys/libc.ts";
import { createMemfd } from "#agent/os/sys/syscalls.ts";

const SEEK_END = 2;

interface FileCalls {
  write(fd: number, bytes: Uint8Array, length: number): number;
  pread(fd: number, bytes: Uint8Array, length: number, offset: number): number;
  lseek(fd: number, offset: number, whence: number): number | bigint;
}
let opened: FileCalls | undefined;
function calls(): FileCalls {
  opened ??= openLibrary("libc.so.6", {
    write: "i32 i32 bytes word",
    pread: "i32 i32 bytes word word",
    lseek: "word i32 word i32",
  }) as unknown as FileCalls;
  return opened;
}

/**
 * Returns the descriptor, which the caller must close, or undefined if memory or descriptors have
 * run out. `nameAt` is a C string's address.
 */
export function createMemoryFile(
  nameAt: number,
  pieces: readonly Uint8Array[],
): number | undefined {
  const fd = createMemfd(nameAt);
  if (fd < 0) return undefined;
  if (pieces.every((piece) => calls().write(fd, piece, piece.length) === piece.length)) return fd;
  openLibc().close(fd);
  return undefined;
}

/** Returns false if memory has run out. */
export const appendToMemoryFile = (fd: number, bytes: Uint8Array): boolean =>
  memoryFileBytes(fd) >= 0 && calls().write(fd, bytes, bytes.length) === bytes.length;

/** Also moves the offset to the end. */
export const memoryFileBytes = (fd: number): number => Number(calls().lseek(fd, 0, SEEK_END));

/** Throws if the file is too short. */
export function readMemoryFile(fd: number, offset = 0, length = memoryFileBytes(fd)): Uint8Array {
  const bytes = new Uint8Array(length);
  if (length > 0 && calls().pread(fd, bytes, length, offset) !== length)
    throw new Error("cannot read a file that another process passed");
  return bytes;
}
