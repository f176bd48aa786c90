// UDP sockets for heartbeats (membership/heartbeats.ts). The loop does not watch them, so incoming
// heartbeats wait in the kernel and cause no wake-up. Both ends send, so a stateful firewall
// passes each heartbeat as a reply to the other's.
import { SOCKADDR_BYTES, writeSockaddr } from "#agent/os/loop/address.ts";
import {
  ARGUMENTS_AT,
  HEARTBEATS_AT,
  HEARTBEATS_BYTES,
  type Loop,
  RECEIVE_AT,
} from "#agent/os/loop/loop.ts";
import { localEnd, setOption } from "#agent/os/loop/socket.ts";
import {
  AF_INET,
  AF_INET6,
  IPV6_V6ONLY,
  MSG_DONTWAIT,
  SO_RCVBUF,
  SOCK_DGRAM,
  SOCK_FLAGS,
  SOL_IPV6,
  SOL_SOCKET,
} from "#agent/os/sys/libc.ts";

/**
 * The ports to try, in order. They lie outside the ephemeral range, where an app may want a port
 * later. An upgrade needs a second one. With 0, the kernel chooses.
 */
const PORTS = [15_948, 15_949, 15_950, 15_951, 0];
const SOCKADDR_AT = ARGUMENTS_AT + 512;
const TOKEN_BYTES = 16;
/** Size of one send target: the token, then the sockaddr. */
const TARGET_BYTES = TOKEN_BYTES + SOCKADDR_BYTES + 4;
const TARGETS_MAX = Math.min(30, Math.floor(HEARTBEATS_BYTES / TARGET_BYTES));
/** The kernel drops the rest of a flood. Heartbeats are then lost, and pings determine liveness. */
const READS_MAX = 64;
const WAITING_BYTES_MAX = 16_384;

/** A port is undefined if the host has no socket of that family. */
export interface HeartbeatPorts {
  readonly ipv4: number | undefined;
  readonly ipv6: number | undefined;
}

/** HeartbeatPlan of membership/heartbeats.ts. */
interface Plan {
  readonly sent: readonly {
    readonly address: string;
    readonly port: number;
    readonly token: Uint8Array;
  }[];
  readonly awaited: readonly { readonly token: Uint8Array }[];
}
interface Target {
  readonly fd: number;
  /** Address of the token. The sockaddr of `length` bytes follows it. */
  readonly at: number;
  readonly length: number;
}

export class HeartbeatSockets {
  readonly #loop: Loop;
  readonly #ipv4: number | undefined;
  readonly #ipv6: number | undefined;
  #targets: readonly Target[] = [];
  readonly #all: readonly number[];
  #awaited: readonly Int32Array[] = [];

  /** `address`: the only address to bind, IPv4. Default: all addresses of both families. */
  constructor(loop: Loop, address?: string) {
    this.#loop = loop;
    this.#ipv4 = this.#openFirst(address ?? "0.0.0.0", PORTS);
    // Use the same port, because a neighbour may know this host by an address of the other family.
    if (address === undefined) this.#ipv6 = this.#openFirst("::", [this.ports.ipv4 ?? 0, 0]);
    this.#all = [this.#ipv4, this.#ipv6].filter((fd) => fd !== undefined);
  }

  get ports(): HeartbeatPorts {
    const portOf = (fd: number | undefined) => fd && localEnd(this.#loop, fd).port;
    return { ipv4: portOf(this.#ipv4), ipv6: portOf(this.#ipv6) };
  }

  #openFirst(address: string, ports: readonly number[]): number | undefined {
    for (const port of ports) {
      const fd = this.#open(address, port);
      if (fd !== undefined) return fd;
    }
    return undefined;
  }

  #open(address: string, port: number): number | undefined {
    const { libc, arena } = this.#loop;
    const isIpv6 = address.includes(":");
    const fd = libc.socket(isIpv6 ? AF_INET6 : AF_INET, SOCK_DGRAM | SOCK_FLAGS, 0);
    if (fd < 0) return undefined;
    if (isIpv6) setOption(this.#loop, fd, SOL_IPV6, IPV6_V6ONLY, 1);
    setOption(this.#loop, fd, SOL_SOCKET, SO_RCVBUF, WAITING_BYTES_MAX);
    const length = writeSockaddr(arena.bytes, SOCKADDR_AT, address, port);
    if (libc.bind(fd, this.#loop.at(SOCKADDR_AT), length) === 0) {
      this.#loop.hold(fd); // it is closed if this thread dies
      return fd;
    }
    libc.close(fd);
    return undefined;
  }

  /** Sets the heartbeats to send and to expect, at most TARGETS_MAX of each. */
  setPlan({ sent, awaited }: Plan): void {
    const { bytes } = this.#loop.arena;
    this.#targets = sent.slice(0, TARGETS_MAX).flatMap(({ address, port, token }, i) => {
      const at = HEARTBEATS_AT + i * TARGET_BYTES;
      const fd = address.includes(":") ? this.#ipv6 : this.#ipv4;
      const length = writeSockaddr(bytes, at + TOKEN_BYTES, address, port);
      bytes.set(token.subarray(0, TOKEN_BYTES), at);
      return fd === undefined || length === 0 ? [] : [{ fd, length, at: this.#loop.at(at) }];
    });
    this.#awaited = awaited
      .slice(0, TARGETS_MAX)
      .map(({ token }) => new Int32Array(token.slice(0, TOKEN_BYTES).buffer));
  }

  /**
   * Sends the heartbeats and returns a bit mask of the expected ones that arrived. See
   * membership/heartbeats.ts.
   */
  exchange(): number {
    const { libc, arena } = this.#loop;
    const targets = this.#targets;
    for (let i = 0; i < targets.length; i++) {
      const { fd, at, length } = targets[i] as Target;
      libc.sendto(fd, at, TOKEN_BYTES, MSG_DONTWAIT, at + TOKEN_BYTES, length);
    }
    const receive = this.#loop.at(RECEIVE_AT);
    let arrived = 0;
    for (let i = 0; i < this.#all.length; i++) {
      const fd = this.#all[i] as number;
      for (let reads = 0; reads < READS_MAX; reads++) {
        const count = libc.recv(fd, receive, TOKEN_BYTES + 1, MSG_DONTWAIT);
        if (count < 0) break;
        if (count === TOKEN_BYTES) arrived |= this.#find(arena.words);
      }
    }
    return arrived;
  }

  #find(words: Int32Array): number {
    const at = RECEIVE_AT >> 2;
    for (let i = 0; i < this.#awaited.length; i++) {
      const token = this.#awaited[i] as Int32Array;
      let difference = 0;
      for (let word = 0; word < token.length; word++)
        difference |= (token[word] as number) ^ (words[at + word] as number);
      if (difference === 0) return 1 << i;
    }
    return 0;
  }

  close(): void {
    for (const fd of this.#all) this.#loop.closeLater(fd);
  }
}
