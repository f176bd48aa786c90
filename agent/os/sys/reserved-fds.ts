// Keeps traffic from taking the last descriptors of RLIMIT_NOFILE. The main thread needs some to
// read /proc, store state and run the firewall programs.
// The kernel assigns the lowest free number, so a high number shows that few are left.
import { setErrno } from "./ffi.ts";
import { EMFILE, openLibc } from "./libc.ts";

const RESERVED_MAX = 256;

let firstReserved = 0;

/** True if a new socket for traffic must not keep this number. Follows a limit that was raised. */
export function isReservedFd(fd: number): boolean {
  if (fd < firstReserved) return false;
  const limit = openLibc().getdtablesize();
  firstReserved = limit - Math.min(RESERVED_MAX, limit >> 2);
  return fd >= firstReserved;
}

/** Passes on the result of socket() or accept(). Closes a reserved fd, and returns -1 with EMFILE. */
export function unlessReserved(fd: number): number {
  if (!isReservedFd(fd)) return fd;
  openLibc().close(fd);
  setErrno(EMFILE);
  return -1;
}
