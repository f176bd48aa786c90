// Batches outgoing datagrams until the end of the loop iteration. Equal-sized datagrams of one
// socket are sent with one system call and cross the kernel as one packet (UDP_SEGMENT, udp(7)).
// That saves most of their cost. They are split again at the receiver or the network card.
import { DATAGRAMS_AT, DATAGRAMS_BYTES, type Loop } from "#agent/os/loop/loop.ts";

const POISON = 0xdb;
const isPoisoned = process.env["IRONMESH_POISON"] === "1";

export interface BatchedSocket {
  /** Sends the datagrams that the socket has queued in the batch. */
  flush(): void;
}

export class DatagramBatch {
  readonly #loop: Loop;
  readonly #sockets: BatchedSocket[] = [];
  #end = DATAGRAMS_AT;
  /** As many as a contended thread flushes in one time slice. */
  #socketsMax = 1;

  constructor(loop: Loop) {
    this.#loop = loop;
  }

  /** If false, call run() first. */
  hasCapacity(bytes: number): boolean {
    return this.#end + bytes <= DATAGRAMS_AT + DATAGRAMS_BYTES;
  }

  /** Copies bytes[start..end) into the arena until run(), and returns their offset. */
  put(bytes: Uint8Array, start: number, end: number): number {
    const at = this.#end;
    const arena = this.#loop.arena.bytes;
    if (bytes === arena) arena.copyWithin(at, start, end);
    else for (let from = start, to = at; from < end; from++) arena[to++] = bytes[from] as number;
    this.#end = at + end - start;
    return at;
  }

  /**
   * Registers a socket for flushing. Call it when the socket queues its first datagram of a batch.
   */
  register(socket: BatchedSocket): void {
    if (this.#sockets.length === 0) this.#loop.sendSoon(this);
    const { scheduler } = this.#loop;
    if (this.#sockets.push(socket) >= this.#socketsMax && scheduler.isContended)
      scheduler.endSlice();
  }

  run(): void {
    const sockets = this.#sockets;
    const { scheduler } = this.#loop;
    const startMs = scheduler.isContended ? this.#loop.preciseMs() : undefined;
    for (let i = 0; i < sockets.length; i++) (sockets[i] as BatchedSocket).flush();
    if (startMs !== undefined && sockets.length > 0)
      this.#socketsMax = scheduler.unitsPerSlice(sockets.length, startMs);
    sockets.length = 0;
    if (isPoisoned) this.#loop.arena.bytes.fill(POISON, DATAGRAMS_AT, this.#end);
    this.#end = DATAGRAMS_AT;
  }
}
