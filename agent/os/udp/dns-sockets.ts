// UDP sockets on which the agent queries DNS resolvers, for local programs and for itself.

import { writeSockaddr } from "#agent/os/loop/address.ts";
import {
  ARGUMENTS_AT,
  type Loop,
  RECEIVE_AT,
  RECEIVE_BYTES,
  SCRATCH_AT,
  type Watcher,
} from "#agent/os/loop/loop.ts";
import { AF_INET, AF_INET6, EAGAIN, SOCK_DGRAM, SOCK_FLAGS } from "#agent/os/sys/libc.ts";
import { unlessReserved } from "#agent/os/sys/reserved-fds.ts";

const DNS_PORT = 53;
const PEER_AT = ARGUMENTS_AT + 256;
/** Maximum reads per socket and loop iteration. */
const READS_MAX = 32;

export interface ForwardSocketEvents {
  onMessage(message: Uint8Array): void;
  onFailed(): void;
}

/**
 * The socket of one query. It is connected, so it receives only from the resolver. The kernel picks
 * a random source port.
 */
export class ForwardSocket implements Watcher {
  readonly #loop: Loop;
  readonly #fd: number;
  readonly #events: ForwardSocketEvents;
  #isClosed = false;

  private constructor(loop: Loop, fd: number, events: ForwardSocketEvents) {
    this.#loop = loop;
    this.#fd = fd;
    this.#events = events;
    loop.watch(fd, this);
    loop.groups.follow(fd);
  }

  /** Returns undefined if there is no free file descriptor or no route. */
  static open(
    loop: Loop,
    resolver: string,
    events: ForwardSocketEvents,
  ): ForwardSocket | undefined {
    const { libc } = loop;
    const family = resolver.includes(":") ? AF_INET6 : AF_INET;
    const fd = unlessReserved(libc.socket(family, SOCK_DGRAM | SOCK_FLAGS, 0));
    if (fd < 0) return undefined;
    const length = writeSockaddr(loop.arena.bytes, PEER_AT, resolver, DNS_PORT);
    if (length > 0 && libc.connect(fd, loop.at(PEER_AT), length) === 0) {
      return new ForwardSocket(loop, fd, events);
    }
    libc.close(fd);
    return undefined;
  }

  send(message: Uint8Array): void {
    if (this.#isClosed) return;
    this.#loop.arena.bytes.set(message, SCRATCH_AT);
    const sent = this.#loop.libc.send(this.#fd, this.#loop.at(SCRATCH_AT), message.length, 0);
    if (sent < 0) this.#failLater();
  }

  #failLater(): void {
    this.#loop.again({ onReady: () => this.#isClosed || this.#events.onFailed() });
  }

  onReady(): void {
    const { libc, arena } = this.#loop;
    for (let reads = 0; reads < READS_MAX; reads++) {
      if (this.#isClosed) return;
      const count = libc.recv(this.#fd, this.#loop.at(RECEIVE_AT), RECEIVE_BYTES, 0);
      if (count < 0) {
        if (this.#loop.errno() !== EAGAIN) this.#events.onFailed();
        return;
      }
      this.#events.onMessage(arena.bytes.subarray(RECEIVE_AT, RECEIVE_AT + count));
    }
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#loop.unwatch(this.#fd);
    this.#loop.closeLater(this.#fd);
  }
}
