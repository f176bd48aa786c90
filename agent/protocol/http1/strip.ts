// Takes out of a request what must not reach the app. Call it once the request is decided: it changes the received bytes.
import { FOLDED, isNameOrDisguise } from "./grammar.ts";
import type { Head, RequestHead } from "./head.ts";

/** A field name as programs may read it (see FOLDED), for dropDisguises(). */
export const foldedName = (name: string): Uint8Array =>
  Uint8Array.from(name, (c) => FOLDED[c.charCodeAt(0)] as number);

/** Drops every field that some program takes for `folded`, and with `isExactKept` only those that are written otherwise than `name`. */
export function dropLookAlikes(head: Head, folded: Uint8Array, keptName?: string): void {
  const { fields, bytes } = head;
  for (let i = 0; i < head.fieldCount; i++) {
    const [start, end] = [fields[i * 4] as number, fields[i * 4 + 1] as number];
    if (end - start !== folded.length || !isNameOrDisguise(bytes, start, end, folded)) continue;
    if (keptName === undefined || !head.isNamed(i, keptName)) head.dropField(i);
  }
}

const AMPERSAND = 38;

/** Removes bytes [from, to) of the query, a whole `name=value`, with one `&` beside it; the question mark goes with the last. */
export function cutQuery(head: RequestHead, from: number, to: number): void {
  const { bytes, queryStart, queryEnd } = head;
  const [isFirst, isLast] = [from === queryStart, to === queryEnd];
  const start = isFirst && !isLast ? from : from - 1;
  const end = isFirst && !isLast && bytes[to] === AMPERSAND ? to + 1 : to;
  const by = end - start;
  bytes.copyWithin(head.start + by, head.start, start);
  head.start += by;
  head.methodStart += by;
  head.methodEnd += by;
  head.targetStart += by;
  head.pathStart += by;
  head.pathEnd += by;
  head.queryStart = isFirst && isLast ? head.pathEnd : queryStart + by;
}
