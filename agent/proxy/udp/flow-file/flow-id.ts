// Records the id of each outbound flow. Source ports are recorded by id (source-ports.ts), so the
// next process needs the same one at the flow's first datagram.

import type { UdpContext } from "#agent/proxy/udp/udp-context.ts";
import { FileRecord } from "./file-record.ts";

export class FlowIdRecord extends FileRecord {
  readonly #check: number;

  /** `key` names the sender's identity and both ends. */
  constructor(udp: UdpContext, key: string) {
    const { name, check } = digestOf(udp, key);
    super(udp, "endpoints", name);
    this.#check = check;
  }

  get id(): number | undefined {
    return this.value?.[0] === this.#check ? this.value[1] >>> 0 : undefined;
  }

  set(id: number): void {
    this.store([this.#check, id | 0]);
  }
}

/** The hash is cryptographic, because a client with a colliding key could receive another's replies. */
export function digestOf(udp: UdpContext, key: string) {
  const digest = udp.datagrams.crypto.hkdf(new TextEncoder().encode(key), "flow id", 16);
  const check = new DataView(digest.buffer, digest.byteOffset).getInt32(0);
  return { name: digest.subarray(4).join(), check };
}
