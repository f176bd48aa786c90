// The kernel's facts about the process at the other end of a Unix connection (unix(7)). None of
// them comes from /proc/PID, which the unit's ProtectProc= hides.
//
// SO_PEERCRED names a pid that may have exited and been reused before the accept. So a pidfd first
// pins the pid's current process. The pid is proven when that process then writes to the socket.
import { readlinkSync } from "node:fs";
import { err, ok, type Result } from "#agent/base/result.ts";
import { errnoReader, mapArena, openLibrary } from "#agent/os/sys/ffi.ts";
import { EAGAIN, errnoName, MSG_DONTWAIT, openLibc, SOL_SOCKET } from "#agent/os/sys/libc.ts";
import { SYSCALLS } from "#agent/os/sys/syscalls.ts";

const SO_PASSCRED = 16;
const SO_PEERCRED = 17;
const SCM_CREDENTIALS = 2;
const SIOCGSKNS = 0x894c;
const FIONREAD = 0x541b;
const POLLIN = 1;
/** Offsets in the arena, after a struct msghdr. */
const [IOVEC_AT, CONTROL_AT, DATA_AT] = [64, 128, 256];
/** One struct cmsghdr with a struct ucred. The kernel closes passed descriptors, which do not fit. */
const CONTROL_BYTES = 32;
const DATA_BYTES = 16_384;

const openKernel = () => ({
  ...openLibc(),
  ...openLibrary("libc.so.6", {
    syscall: "i32 word word word",
    ioctl: "i32 i32 word at",
    poll: "i32 at word i32",
  }),
  ...mapArena(DATA_AT + DATA_BYTES),
  errno: errnoReader(),
});
let kernel: ReturnType<typeof openKernel>;

export class UnixPeer {
  readonly pid: number;
  /** The effective ids at the time of connect(). */
  readonly uid: number;
  readonly gid: number;
  /** A descriptor of the network namespace of the client's socket. Undefined: it is the agent's. */
  readonly namespaceFd: number | undefined;
  /** True once receive() has returned bytes that the pinned process wrote. */
  isProven = false;
  readonly #fd: number;
  #pidFd: number;
  /** Unread bytes from before the pidfd, which prove nothing. */
  #earlyBytes: number;

  /** `fd` is an accepted socket, and stays the caller's. The error names the failed system call. */
  static open(fd: number): Result<UnixPeer, string> {
    kernel ??= openKernel();
    const { base, words, errno } = kernel;
    words.set([0, 0, 0, 12]);
    if (kernel.getsockopt(fd, SOL_SOCKET, SO_PEERCRED, base, base + 12) < 0)
      return err(`SO_PEERCRED: ${errnoName(errno())}`);
    const credentials = [...new Uint32Array(words.slice(0, 3))];
    // An accepted Unix socket belongs to the network namespace of its client.
    const namespaceFd = kernel.ioctl(fd, SIOCGSKNS, 0);
    if (namespaceFd < 0) return err(`SIOCGSKNS, which needs CAP_NET_ADMIN: ${errnoName(errno())}`);
    const pidFd = kernel.syscall(SYSCALLS.pidfd_open, credentials[0] ?? 0, 0);
    if (pidFd >= 0) return ok(new UnixPeer(fd, credentials, pidFd, namespaceFd));
    const reason = `pidfd_open, which needs Linux 5.3 and a running client: ${errnoName(errno())}`;
    kernel.close(namespaceFd);
    return err(reason);
  }

  private constructor(
    fd: number,
    [pid = 0, uid = -1, gid = -1]: number[],
    pidFd: number,
    namespaceFd: number,
  ) {
    const { base, words } = kernel;
    this.pid = pid;
    this.uid = uid;
    this.gid = gid;
    this.#fd = fd;
    this.#pidFd = pidFd;
    if (readlinkSync(`/proc/self/fd/${namespaceFd}`) === readlinkSync("/proc/self/ns/net"))
      kernel.close(namespaceFd);
    else this.namespaceFd = namespaceFd;
    words[0] = 1;
    kernel.setsockopt(fd, SOL_SOCKET, SO_PASSCRED, base, 4);
    this.#earlyBytes = kernel.ioctl(fd, FIONREAD, base) < 0 ? Number.POSITIVE_INFINITY : words[0];
  }

  /** Check it after each lookup by `pid`: if it is true, the lookup saw the client. */
  get isAlive(): boolean {
    kernel.words.set([this.#pidFd, POLLIN]);
    return this.isProven && this.#pidFd >= 0 && kernel.poll(kernel.base, 1, 0) === 0;
  }

  /**
   * Reads the socket, until `isProven`. Returns no bytes if none are pending. Returns undefined if
   * the connection has ended, or another process has written to it.
   */
  receive(): Uint8Array | undefined {
    const { base, bytes, words, errno } = kernel;
    const isEarly = this.#earlyBytes > 0;
    words.fill(0, 0, DATA_AT / 4);
    words.set([base + IOVEC_AT, 0, 1, 0, base + CONTROL_AT, 0, CONTROL_BYTES], 4);
    words.set(
      [base + DATA_AT, 0, Math.min(this.#earlyBytes || DATA_BYTES, DATA_BYTES)],
      IOVEC_AT / 4,
    );
    const count = kernel.recvmsg(this.#fd, base, MSG_DONTWAIT);
    if (count <= 0) return count < 0 && errno() === EAGAIN ? new Uint8Array() : undefined;
    const [type, sender] = words.subarray(CONTROL_AT / 4 + 3);
    // A write that races with SO_PASSCRED has no sender.
    if (isEarly) this.#earlyBytes -= count;
    else if (type === SCM_CREDENTIALS && sender === this.pid) this.isProven = true;
    else if (sender !== 0) return undefined;
    return bytes.slice(DATA_AT, DATA_AT + count);
  }

  close(): void {
    if (this.#pidFd < 0) return;
    kernel.close(this.#pidFd);
    this.#pidFd = -1;
    if (this.namespaceFd !== undefined) kernel.close(this.namespaceFd);
  }
}
