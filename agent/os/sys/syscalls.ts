// System calls for which glibc 2.17, the oldest supported version, has no function. They are made
// through syscall(2). test/e2e/hosts/abi.test.ts compares the numbers with the kernel's headers.
import { type Call, openLibrary } from "./ffi.ts";

const COMMON = { io_uring_setup: 425, io_uring_enter: 426, pidfd_open: 434 };
export const SYSCALLS_BY_ARCHITECTURE = {
  x64: { ...COMMON, memfd_create: 319 },
  arm64: { ...COMMON, memfd_create: 279 },
} as const;
/** The numbers on this host. */
export const SYSCALLS = SYSCALLS_BY_ARCHITECTURE[process.arch === "x64" ? "x64" : "arm64"];

const MFD_CLOEXEC = 1;
let syscall: Call | undefined;

/** memfd_create(2) with close-on-exec. `nameAt` is a C string's address. Returns -1 on failure. */
export function createMemfd(nameAt: number): number {
  syscall ??= openLibrary("libc.so.6", { syscall: "i32 word word word" }).syscall;
  return syscall(SYSCALLS.memfd_create, nameAt, MFD_CLOEXEC);
}
