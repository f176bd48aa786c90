// Keeps room in the receive queue of a UDP listener that several workloads share. The kernel drops
// every datagram at a full queue, so one flood would cost every workload its datagrams.
//
// Above a quarter of the buffer, a socket filter (socket(7)) drops the datagrams of the senders or
// ports that fill the queue. The listener removes the filter when the queue has shrunk.
import type { Loop } from "#agent/os/loop/loop.ts";
import { attachFilter, type BpfInstruction, getOption, setOption } from "#agent/os/loop/socket.ts";
import { SO_DETACH_FILTER, SOL_SOCKET } from "#agent/os/sys/libc.ts";
import { setReceiveBuffer, WAITING_BYTES_MAX } from "./udp-socket.ts";

/** The packet field that distinguishes the workloads of a listener. */
export type SheddingKey = "source address" | "destination port";

/** Its first word is the memory of the receive queue. */
const SO_MEMINFO = 55;
/** The buffer of an unshared socket, as the kernel counts it. */
const SHEDDING_BYTES = 2 * WAITING_BYTES_MAX;
/** The rest absorbs a flood while the thread waits for a core, or collects garbage. */
const BUFFER_BYTES = 4 * WAITING_BYTES_MAX;
/** The kernel's memory for a datagram, besides its payload. */
const OVERHEAD_BYTES = 768;
/** The queue is measured after this many datagrams in a row, and these select the keys to drop. */
const SAMPLE_DATAGRAMS = 64;
const KEYS_MAX = 16;

// Classic BPF. The packet begins at its UDP header, and SKF_NET_OFF leads to its IP header.
const [LOAD_WORD, LOAD_HALF, JUMP_IF_EQUAL, RETURN] = [0x20, 0x28, 0x15, 0x06];
const SKF_NET_OFF = -0x10_0000;

export class LoadShedder {
  readonly #loop: Loop;
  readonly #fd: number;
  readonly #bytes: DataView;
  readonly #key: SheddingKey;
  readonly #isIpv6: boolean;
  readonly #sampleKeys = new Int32Array(SAMPLE_DATAGRAMS);
  readonly #sampleBytes = new Int32Array(SAMPLE_DATAGRAMS);
  #sampled = 0;
  readonly #dropped = new Set<number>();

  constructor(loop: Loop, fd: number, isIpv6: boolean, key: SheddingKey) {
    this.#loop = loop;
    this.#fd = fd;
    this.#bytes = new DataView(loop.arena.buffer);
    this.#key = key;
    this.#isIpv6 = isIpv6;
    setReceiveBuffer(loop, fd, BUFFER_BYTES);
    this.#detach(); // the socket outlives a process that dies during a flood
  }

  /** Call it for each datagram. `fromAt` and `toAt` are the arena's offsets of its two sockaddrs. */
  onDatagram(fromAt: number, toAt: number, bytes: number): void {
    // The last 32 bits stand for an IPv6 address.
    this.#sampleKeys[this.#sampled] =
      this.#key === "source address"
        ? this.#bytes.getInt32(fromAt + (this.#isIpv6 ? 20 : 4))
        : this.#bytes.getUint16(toAt + 2);
    this.#sampleBytes[this.#sampled] = bytes + OVERHEAD_BYTES;
    if (++this.#sampled < SAMPLE_DATAGRAMS) return;
    this.#sampled = 0;
    if (getOption(this.#loop, this.#fd, SOL_SOCKET, SO_MEMINFO) > SHEDDING_BYTES) this.#shed();
    else this.reset();
  }

  /** Call it when the queue is empty, and when this process stops reading. */
  reset(): void {
    this.#sampled = 0;
    if (this.#dropped.size > 0) this.#detach();
  }

  #detach(): void {
    this.#dropped.clear();
    setOption(this.#loop, this.#fd, SOL_SOCKET, SO_DETACH_FILTER, 0);
  }

  /** Adds the keys that have more than half as much of the sample as the largest. */
  #shed(): void {
    const bytesByKey = new Map<number, number>();
    this.#sampleKeys.forEach((key, at) => {
      bytesByKey.set(key, (bytesByKey.get(key) ?? 0) + (this.#sampleBytes[at] as number));
    });
    const bytesMax = Math.max(...bytesByKey.values());
    const before = this.#dropped.size;
    for (const [key, bytes] of bytesByKey)
      if (2 * bytes > bytesMax && this.#dropped.size < KEYS_MAX) this.#dropped.add(key);
    if (this.#dropped.size > before) attachFilter(this.#loop, this.#fd, this.#filter());
  }

  #filter(): BpfInstruction[] {
    const keys = [...this.#dropped];
    return [
      this.#key === "source address"
        ? [LOAD_WORD, 0, 0, SKF_NET_OFF + (this.#isIpv6 ? 20 : 12)]
        : [LOAD_HALF, 0, 0, 2],
      ...keys.map((key, at): BpfInstruction => [JUMP_IF_EQUAL, keys.length - at, 0, key]),
      [RETURN, 0, 0, -1],
      [RETURN, 0, 0, 0],
    ];
  }
}
