// Copies bytes between arrays without allocating.
import { copyBytes } from "#agent/base/copy-bytes.ts";

/** Up to this size a loop is cheaper than a call into the runtime. */
const COPY_BY_HAND_MAX = 128;

export function copy(
  bytes: Uint8Array,
  start: number,
  end: number,
  out: Uint8Array,
  to: number,
): void {
  if (end - start > COPY_BY_HAND_MAX) copyBytes(bytes, start, end, out, to);
  else for (let i = start, at = to; i < end; i++, at++) out[at] = bytes[i] as number;
}
