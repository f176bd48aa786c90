// An unconnected UDP socket on the port of a connected one. It receives the datagrams of all other
// senders, because the kernel prefers a connected socket.
import type { OnDatagramFrom, UnconnectedSocket } from "#agent/base/net/datagrams.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { readAddress, readPort, SOCKADDR_BYTES, writeSockaddr } from "#agent/os/loop/address.ts";
import {
  ARGUMENTS_AT,
  type Loop,
  RECEIVE_AT,
  RECEIVE_BYTES,
  type Watcher,
} from "#agent/os/loop/loop.ts";
import { AF_INET, AF_INET6, SOCK_DGRAM, SOCK_FLAGS } from "#agent/os/sys/libc.ts";
import { unlessReserved } from "#agent/os/sys/reserved-fds.ts";
import { bindPath, COPY_AT, setReceiveBuffer, type UdpPath } from "./udp-socket.ts";

const SOCKADDR_AT = ARGUMENTS_AT + 512;
const LENGTH_AT = SOCKADDR_AT + 64;
/** Maximum reads per socket and loop iteration. */
const READS_MAX = 64;

/** Binds the local end of `path`. Returns undefined if that fails. */
export function openUnconnected(
  loop: Loop,
  path: UdpPath,
  onDatagram: OnDatagramFrom,
): UnconnectedSocket | undefined {
  const family = path.to.address.includes(":") ? AF_INET6 : AF_INET;
  const fd = unlessReserved(loop.libc.socket(family, SOCK_DGRAM | SOCK_FLAGS, 0));
  if (fd < 0) return undefined;
  setReceiveBuffer(loop, fd);
  if (bindPath(loop, fd, path)) return new BoundSocket(loop, fd, onDatagram);
  loop.libc.close(fd);
  return undefined;
}

class BoundSocket implements UnconnectedSocket, Watcher {
  readonly #loop: Loop;
  readonly #fd: number;
  readonly #onDatagram: OnDatagramFrom;
  #isClosed = false;

  constructor(loop: Loop, fd: number, onDatagram: OnDatagramFrom) {
    this.#loop = loop;
    this.#fd = fd;
    this.#onDatagram = onDatagram;
    loop.watch(fd, this);
    loop.groups.follow(fd);
  }

  onReady(): void {
    const loop = this.#loop;
    const { bytes, words } = loop.arena;
    const sender = [loop.at(SOCKADDR_AT), loop.at(LENGTH_AT)] as const;
    for (let reads = 0; reads < READS_MAX; reads++) {
      if (this.#isClosed) return;
      words[LENGTH_AT >> 2] = SOCKADDR_BYTES;
      const count = loop.libc.recvfrom(this.#fd, loop.at(RECEIVE_AT), RECEIVE_BYTES, 0, ...sender);
      if (count < 0) return;
      loop.messages++;
      const from = { address: readAddress(bytes, SOCKADDR_AT), port: readPort(bytes, SOCKADDR_AT) };
      this.#onDatagram(from, bytes, RECEIVE_AT, RECEIVE_AT + count);
      if (loop.scheduler.isSliceUsed) break;
    }
    loop.readAgain(this.#fd);
  }

  sendTo(to: OriginalDestination, bytes: Uint8Array, start: number, end: number): boolean {
    if (this.#isClosed) return false;
    const loop = this.#loop;
    loop.arena.bytes.set(bytes.subarray(start, end), COPY_AT);
    const length = writeSockaddr(loop.arena.bytes, SOCKADDR_AT, to.address, to.port);
    const target = [loop.at(SOCKADDR_AT), length] as const;
    return loop.libc.sendto(this.#fd, loop.at(COPY_AT), end - start, 0, ...target) >= 0;
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#loop.unwatch(this.#fd);
    this.#loop.closeLater(this.#fd);
  }
}
