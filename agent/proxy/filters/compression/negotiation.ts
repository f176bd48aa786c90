// Selects a content coding from a request's Accept-Encoding (RFC 9110 12.5.3).
import type { Encoding } from "#agent/base/content-encoder.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { readWeights } from "#agent/protocol/http1/weights.ts";

/** A longer header is not parsed. Browsers send about 30 bytes. */
const HEADER_CHARS_MAX = 256;

/** RFC 9111 5.2.1.6 and 5.2.2.6. */
export const forbidsTransform = (cacheControl = ""): boolean => /no-transform/i.test(cacheControl);

/** The offered encoding with the highest weight, and the first among equals. Undefined: identity. */
export function selectEncoding(
  head: RequestHead,
  offered: readonly Encoding[],
): Encoding | undefined {
  const header = head.joined("accept-encoding");
  if (header === undefined || header.length > HEADER_CHARS_MAX) return undefined;
  // Without chunks, an HTTP/1.0 client could take a truncated body for a complete one.
  if (head.minorVersion === 0 || forbidsTransform(head.joined("cache-control"))) return undefined;
  const weights = readWeights(header);
  const weightOf = (name: string): number => weights.get(name) ?? weights.get("*") ?? 0;
  const highest = Math.max(weightOf("identity"), ...offered.map(({ name }) => weightOf(name)));
  return highest > 0 ? offered.find(({ name }) => weightOf(name) === highest) : undefined;
}
