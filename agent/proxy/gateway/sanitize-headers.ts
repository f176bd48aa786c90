// Removes mesh-internal headers from external requests at a gateway. Look-alike spellings are
// removed too, because apps that get headers as variables read `x_forwarded_for` as
// `x-forwarded-for`.
import { bytesOf } from "#agent/base/bytes.ts";
import { isNameOrDisguise } from "#agent/protocol/http1/grammar.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";

/**
 * Prefixes of our own headers and of Envoy's, which would change its timeouts, retries and logs.
 */
const INTERNAL = ["x-envoy-", "x-ironmesh-"].map(bytesOf);
/** The gateway writes these itself, based on the client's correctly spelled values. */
const WRITTEN = ["x-forwarded-for", "x-forwarded-proto"];
const X = 120;
const LOWER_CASE = 32;

/** Drops the headers before any policy sees them. */
export function dropForged(head: RequestHead): void {
  const { bytes, fields, fieldCount } = head;
  for (let i = 0; i < fieldCount; i++) {
    const start = fields[i * 4] as number;
    const end = fields[i * 4 + 1] as number;
    if (((bytes[start] as number) | LOWER_CASE) !== X) continue;
    if (isInternal(bytes, start, end) || isDisguised(head, i, start, end)) head.dropField(i);
  }
}

/** Avoids closures, like all code that runs for every field. */
function isInternal(bytes: Uint8Array, start: number, end: number): boolean {
  for (let i = 0; i < INTERNAL.length; i++) {
    const prefix = INTERNAL[i] as Uint8Array;
    const prefixEnd = start + prefix.length;
    if (end > prefixEnd && isNameOrDisguise(bytes, start, prefixEnd, prefix)) return true;
  }
  return false;
}

const WRITTEN_BYTES = WRITTEN.map(bytesOf);
function isDisguised(head: RequestHead, index: number, start: number, end: number): boolean {
  for (let i = 0; i < WRITTEN.length; i++) {
    const isIt = isNameOrDisguise(head.bytes, start, end, WRITTEN_BYTES[i] as Uint8Array);
    if (isIt && !head.isNamed(index, WRITTEN[i] as string)) return true;
  }
  return false;
}
