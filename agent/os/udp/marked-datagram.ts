// Sends a datagram with a firewall mark from a thread without an event loop.
import { SOCKADDR_BYTES, writeSockaddr } from "#agent/os/loop/address.ts";
import { type Arena, mapArena } from "#agent/os/sys/ffi.ts";
import {
  AF_INET,
  AF_INET6,
  openLibc,
  SO_MARK,
  SOCK_DGRAM,
  SOCK_FLAGS,
  SOL_SOCKET,
} from "#agent/os/sys/libc.ts";

const MARK_AT = SOCKADDR_BYTES;
let memory: Arena | undefined;

/** The datagram is empty. Errors are ignored, and nothing is sent without CAP_NET_ADMIN. */
export function sendMarkedDatagram(address: string, port: number, mark: number): void {
  const libc = openLibc();
  memory ??= mapArena(MARK_AT + 4);
  const { base, bytes, words } = memory;
  const length = writeSockaddr(bytes, 0, address, port);
  const fd = libc.socket(
    length === SOCKADDR_BYTES ? AF_INET6 : AF_INET,
    SOCK_DGRAM | SOCK_FLAGS,
    0,
  );
  if (fd < 0) return;
  words[MARK_AT >> 2] = mark;
  if (libc.setsockopt(fd, SOL_SOCKET, SO_MARK, base + MARK_AT, 4) === 0)
    libc.sendto(fd, base, 0, 0, base, length);
  libc.close(fd);
}
