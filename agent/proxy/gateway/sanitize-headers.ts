// Removes mesh-internal headers from external requests at a gateway. Look-alike spellings are
// removed too, because apps that get headers as variables read `x_forwarded_for` as
// `x-forwarded-for`.
import { bytesOf } from "#agent/base/bytes.ts";
import { PROXY_HEADERS } from "#agent/policy/proxy-headers.ts";
import { isNameOrDisguise } from "#agent/protocol/http1/grammar.ts";
import { nameBitOf, type RequestHead } from "#agent/protocol/http1/head.ts";
import { foldedName } from "#agent/protocol/http1/strip.ts";

/**
 * Prefixes of our own headers and of Envoy's, which would change its timeouts, retries and logs.
 */
const INTERNAL = ["x-envoy-", "x-ironmesh-"].map(bytesOf);
/** The gateway writes these itself, based on the client's correctly spelled values. */
const WRITTEN = ["x-forwarded-for", "x-forwarded-proto"];
const NAMES = [...WRITTEN, ...PROXY_HEADERS];
const NAME_BYTES = NAMES.map(foldedName);
const X = 120;
/** Like Head.nameBits, for the names that do not begin with x. */
const NAME_BITS = NAMES.reduce(
  (bits, name) => (name[0] === "x" ? bits : bits | nameBitOf(name.length, name.charCodeAt(0))),
  0,
);
const LOWER_CASE = 32;

/** Drops the headers before any policy sees them. A trusted proxy may send those of proxies. */
export function dropForged(head: RequestHead, isBehindProxies: boolean): void {
  const { bytes, fields, fieldCount } = head;
  for (let i = 0; i < fieldCount; i++) {
    const start = fields[i * 4] as number;
    const end = fields[i * 4 + 1] as number;
    const first = (bytes[start] as number) | LOWER_CASE;
    if (first !== X && (NAME_BITS & nameBitOf(end - start, first)) === 0) continue;
    if (isInternal(bytes, start, end) || isForged(head, i, start, end, isBehindProxies))
      head.dropField(i);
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

function isForged(
  head: RequestHead,
  index: number,
  start: number,
  end: number,
  isBehindProxies: boolean,
): boolean {
  for (let i = 0; i < NAMES.length; i++) {
    if (!isNameOrDisguise(head.bytes, start, end, NAME_BYTES[i] as Uint8Array)) continue;
    const mayBeSent = isBehindProxies || i < WRITTEN.length;
    return !mayBeSent || !head.isNamed(index, NAMES[i] as string);
  }
  return false;
}
