// A flow's record in the flow file, which all threads and processes share without a lock
// (docs/design/upgrade.md#udp-flows). The file has two hash tables, and then the saved flows.
import type { Clock } from "#agent/base/clock.ts";
import type { SharedFile } from "#agent/base/shared-file.ts";
import { keyHash } from "#agent/resilience/consistent-hash.ts";

/** A record has these 32-bit words. The format is shared between builds. */
const [TAG, FIRST, SECOND, UNIX_SECONDS] = [0, 1, 2, 3];
const RECORD_WORDS = 4;
const BUCKET_WORDS = 32 * RECORD_WORDS;
/** A table has 131,072 records in 2 MiB. */
const BUCKETS = 4_096;
const RENEW_SECONDS = 120;
/** Removes the records of flows that no process has continued. It outlasts UdpBounds.outageMs. */
const EXPIRY_SECONDS = RENEW_SECONDS + 360;

const bucket = new Int32Array(BUCKET_WORDS);
const bucketBytes = new Uint8Array(bucket.buffer);

export interface FlowFileDeps {
  /** Undefined: nothing is recorded. */
  readonly flowFile: SharedFile | undefined;
  readonly proxy: { readonly deps: { readonly clock: Clock } };
}

/** Byte offsets. Peers cause the records of ports, so those have their own table. */
export const FLOW_FILE = { endpoints: 0, ports: 2 << 20, savedFlows: 4 << 20 } as const;

/** Two signed 32-bit words. */
type Value = readonly [number, number];

export class FileRecord {
  readonly #deps: FlowFileDeps;
  readonly #tag: number;
  readonly #offset: number;
  #value: Value | undefined;
  #writtenSeconds = 0;

  /** Reads the record with this key, if there is one. */
  constructor(deps: FlowFileDeps, table: "endpoints" | "ports", key: string) {
    this.#deps = deps;
    this.#tag = keyHash(key);
    this.#offset = FLOW_FILE[table] + (keyHash(` ${key}`) & (BUCKETS - 1)) * bucket.byteLength;
    this.load();
  }

  /** Reads the record again, because another thread or process may have written it. */
  load(): void {
    const at = this.#find().own;
    this.#value =
      at === undefined ? undefined : [bucket[at + FIRST] ?? 0, bucket[at + SECOND] ?? 0];
    this.#writtenSeconds = at === undefined ? 0 : (bucket[at + UNIX_SECONDS] ?? 0);
  }

  protected get ageSeconds(): number {
    return distance(this.#seconds, this.#writtenSeconds);
  }

  protected get value(): Value | undefined {
    return this.#value;
  }

  protected store(value: Value): void {
    this.#value = value;
    this.#write(this.#seconds);
  }

  clear(): void {
    this.#write(0);
    this.#value = undefined;
  }

  /** Call it at least once a minute while the flow lasts. */
  renew(): void {
    if (this.ageSeconds >= RENEW_SECONDS) this.#write(this.#seconds);
  }

  get #seconds(): number {
    return Math.floor(this.#deps.proxy.deps.clock.wallMs() / 1_000);
  }

  /** A full bucket takes no record, so that a flood of new flows spares those in use. */
  #write(seconds: number): void {
    if (this.#value === undefined) return;
    const { own, free } = this.#find();
    const at = own ?? free;
    if (at === undefined) return;
    this.#writtenSeconds = seconds;
    bucket.set([this.#tag, ...this.#value, seconds], at);
    const record = bucketBytes.subarray(4 * at, 4 * (at + RECORD_WORDS));
    this.#deps.flowFile?.write(record, this.#offset + 4 * at);
  }

  /** Loads `bucket`. Returns the position of this flow's record, or else of an unused one. */
  #find(): { readonly own?: number; readonly free?: number | undefined } {
    bucket.fill(0);
    this.#deps.flowFile?.read(bucketBytes, this.#offset);
    const seconds = this.#seconds;
    let free: number | undefined;
    for (let at = 0; at < BUCKET_WORDS; at += RECORD_WORDS) {
      const written = bucket[at + UNIX_SECONDS] ?? 0;
      if (written === 0 || distance(seconds, written) >= EXPIRY_SECONDS) free ??= at;
      else if (bucket[at + TAG] === this.#tag) return { own: at };
    }
    return { free };
  }
}

/** Modulo 2 ** 32, and in both directions, because the clock may be set back. */
const distance = (a: number, b: number): number => Math.abs((a - b) | 0);
