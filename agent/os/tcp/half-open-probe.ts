// Finds out whether a server listens, without a connection that it could accept. As HAProxy's
// `check` does, it answers the SYN-ACK with a reset. Servers such as MariaDB would otherwise count
// each probe as an aborted login, and block the host. It needs no event loop of ours.
import { Backoff } from "#agent/base/backoff.ts";
import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import { SOCKADDR_BYTES, writeSockaddr } from "#agent/os/loop/address.ts";
import { resetShared } from "#agent/os/loop/shared-socket.ts";
import { type Arena, errnoReader, mapArena } from "#agent/os/sys/ffi.ts";
import * as C from "#agent/os/sys/libc.ts";
import { PROBE_BIT } from "#agent/os/sys/marks.ts";

/** The kernel delays the handshake's last ACK for 200 ms, and the reset must come first. */
const POLL = { baseMs: 1, maxMs: 32 };
const [LENGTH_AT, VALUE_AT] = [32, 48];
let memory: Arena | undefined;

/** Resolves to undefined if the server listens, otherwise to an errno name. */
export async function probeHalfOpen(
  address: string,
  port: number,
  signal: AbortSignal,
): Promise<string | undefined> {
  memory ??= mapArena(64);
  const [arena, libc, errno] = [memory, C.openLibc(), errnoReader()];
  const { base, bytes, words } = arena;
  const family = isIpv6Text(address) ? C.AF_INET6 : C.AF_INET;
  const fd = libc.socket(family, C.SOCK_STREAM | C.SOCK_FLAGS, 0);
  if (fd < 0) return C.errnoName(errno());
  const setOption = (level: number, name: number, value: number): void => {
    words[VALUE_AT >> 2] = value;
    libc.setsockopt(fd, level, name, base + VALUE_AT, 4);
  };
  try {
    setOption(C.SOL_TCP, C.TCP_QUICKACK, 0);
    setOption(C.SOL_SOCKET, C.SO_MARK, PROBE_BIT); // the redirect drops the ACK if this thread is late
    const length = writeSockaddr(bytes, 0, address, port);
    if (libc.connect(fd, base, length) !== 0 && errno() !== C.EINPROGRESS)
      return C.errnoName(errno());
    for (const backoff = new Backoff(POLL); !signal.aborted; ) {
      words[LENGTH_AT >> 2] = SOCKADDR_BYTES;
      if (libc.getpeername(fd, base, base + LENGTH_AT) === 0) return undefined;
      libc.getsockopt(fd, C.SOL_SOCKET, C.SO_ERROR, base + VALUE_AT, base + LENGTH_AT);
      const code = words[VALUE_AT >> 2] ?? 0;
      if (code !== 0) return C.errnoName(code);
      await new Promise((resolve) => setTimeout(resolve, backoff.nextMs()));
    }
    return "ETIMEDOUT";
  } finally {
    resetShared({ arena, at: 0 }, fd);
    libc.close(fd);
  }
}
