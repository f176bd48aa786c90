// A table in shared memory of the data thread that can resume a client's TLS session. Its entries
// are hints: a wrong or overwritten one costs a full handshake.
import { hashOfText } from "#agent/policy/packed-table.ts";

/** An entry has a thread's index in these bits, and a hash in the others. */
const THREAD_MASK = 0x3ff;

export class TicketIssuers {
  readonly #byKeyName: Int32Array;
  readonly #byClient: Int32Array;

  constructor(memory: SharedArrayBuffer) {
    const cells = new Int32Array(memory);
    this.#byKeyName = cells.subarray(0, cells.length / 2);
    this.#byClient = cells.subarray(cells.length / 2);
  }

  /**
   * The runtime does not report the names of its keys, so a thread learns each name at its first
   * resumption. Until then, the result is the thread of the client's last handshake.
   */
  find(keyName: string, client: string): number | undefined {
    return read(this.#byKeyName, keyName) ?? read(this.#byClient, client);
  }

  /** `resumedKeyName` is undefined after a full handshake. */
  record(thread: number, client: string, resumedKeyName: string | undefined): void {
    write(this.#byClient, client, thread);
    if (resumedKeyName !== undefined) write(this.#byKeyName, resumedKeyName, thread);
  }
}

function read(cells: Int32Array, key: string): number | undefined {
  const hash = hashOfText(key) >>> 0;
  const entry = Atomics.load(cells, hash % cells.length);
  return ((entry ^ hash) & ~THREAD_MASK) === 0 ? entry & THREAD_MASK : undefined;
}

function write(cells: Int32Array, key: string, thread: number): void {
  const hash = hashOfText(key) >>> 0;
  Atomics.store(cells, hash % cells.length, (hash & ~THREAD_MASK) | thread);
}
