// Records the cluster and the endpoint of each outbound flow, so that the next process or thread
// continues the flow there (docs/design/upgrade.md#udp-flows).
//
// The records form a hash table in a file that all threads and processes share without a lock. A
// record only selects among the current snapshot's choices, so a lost or wrong one grants nothing.
import type { Clock } from "#agent/base/clock.ts";
import type { SharedFile } from "#agent/base/shared-file.ts";
import { keyHash } from "#agent/resilience/consistent-hash.ts";

/** A record has these 32-bit words. The format is shared between builds. */
const [TAG, CLUSTER, ENDPOINT, UNIX_SECONDS] = [0, 1, 2, 3];
const RECORD_WORDS = 4;
const BUCKET_WORDS = 32 * RECORD_WORDS;
/** 131,072 records in 2 MiB. */
const BUCKETS = 4_096;
const RENEW_SECONDS = 120;
/** Removes the records of flows that no process has continued. */
const EXPIRY_SECONDS = 300;

const bucket = new Int32Array(BUCKET_WORDS);
const bucketBytes = new Uint8Array(bucket.buffer);

export interface AffinityDeps {
  /** Undefined: nothing is recorded. */
  readonly flowFile: SharedFile | undefined;
  readonly proxy: { readonly deps: { readonly clock: Clock } };
}

type End = { readonly address: string; readonly port: number };

export class FlowAffinity {
  readonly #deps: AffinityDeps;
  readonly #tag: number;
  readonly #offset: number;
  /** Hashes of the cluster's name and of the endpoint's id. */
  #choice: { readonly cluster: number; readonly endpoint: number } | undefined;
  #writtenSeconds = 0;

  /** Reads the flow's record, if it has one. `identity` is the sender's. */
  constructor(deps: AffinityDeps, identity: string, from: End, to: End) {
    const key = `${from.port} ${from.address} ${to.port} ${to.address} ${identity}`;
    this.#deps = deps;
    this.#tag = keyHash(key);
    this.#offset = (keyHash(` ${key}`) & (BUCKETS - 1)) * bucket.byteLength;
    const at = this.#find().own;
    if (at !== undefined)
      this.#choice = { cluster: bucket[at + CLUSTER] ?? 0, endpoint: bucket[at + ENDPOINT] ?? 0 };
  }

  get isSet(): boolean {
    return this.#choice !== undefined;
  }
  hasCluster(name: string): boolean {
    return this.#choice !== undefined && this.#choice.cluster === keyHash(name);
  }
  hasEndpoint(id: string): boolean {
    return this.#choice !== undefined && this.#choice.endpoint === keyHash(id);
  }

  set(clusterName: string, endpointId: string): void {
    this.#choice = { cluster: keyHash(clusterName), endpoint: keyHash(endpointId) };
    this.#write(this.#seconds);
  }

  clear(): void {
    this.#write(0);
    this.#choice = undefined;
  }

  /** Call it at least once a minute while the flow lasts. */
  renew(): void {
    const seconds = this.#seconds;
    if (distance(seconds, this.#writtenSeconds) >= RENEW_SECONDS) this.#write(seconds);
  }

  get #seconds(): number {
    return Math.floor(this.#deps.proxy.deps.clock.wallMs() / 1_000);
  }

  /** A full bucket takes no record, so that a flood of new flows spares those in use. */
  #write(seconds: number): void {
    if (this.#choice === undefined) return;
    const { own, free } = this.#find();
    const at = own ?? free;
    if (at === undefined) return;
    this.#writtenSeconds = seconds;
    bucket.set([this.#tag, this.#choice.cluster, this.#choice.endpoint, seconds], at);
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
