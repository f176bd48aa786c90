// Removes headers and query parameters that must not reach the app. Call it after the request is
// decided, because it changes the received bytes.

import { readLatin1 } from "#agent/base/bytes.ts";
import { FOLDED, isNameOrDisguise } from "./grammar.ts";
import { type Head, type RequestHead, SEARCHED_NAMES_MAX } from "./head.ts";

/** Returns a field name in FOLDED form, for dropLookAlikes(). */
export function foldedName(name: string): Uint8Array {
  const folded = new Uint8Array(name.length);
  for (let i = 0; i < name.length; i++) folded[i] = FOLDED[name.charCodeAt(i)] as number;
  return folded;
}

/** Drops every field whose name folds to `folded`, except those spelled exactly `keptName`. */
export function dropLookAlikes(head: Head, folded: Uint8Array, keptName?: string): void {
  const { fields, bytes } = head;
  for (let i = 0; i < head.fieldCount; i++) {
    const [start, end] = [fields[i * 4] as number, fields[i * 4 + 1] as number];
    if (end - start !== folded.length || !isNameOrDisguise(bytes, start, end, folded)) continue;
    if (keptName === undefined || !head.isNamed(i, keptName)) head.dropField(i);
  }
}

/** Drops every field whose name folds like one of `names`, in linear time. */
export function dropAllLookAlikes(head: Head, names: readonly string[]): void {
  if (names.length <= SEARCHED_NAMES_MAX) {
    for (const name of names) dropLookAlikes(head, foldedName(name));
    return;
  }
  const folded = new Set(names.map(foldedText));
  for (let i = 0; i < head.fieldCount; i++)
    if (folded.has(foldedText(head.name(i)))) head.dropField(i);
}

const foldedText = (name: string): string => readLatin1(foldedName(name), 0, name.length);

const AMPERSAND = 38;

/**
 * Removes the `name=value` at [from, to) from the query, with one adjacent `&`. Removing the last
 * parameter also removes the question mark.
 */
export function cutQuery(head: RequestHead, from: number, to: number): void {
  const { bytes, queryStart, queryEnd } = head;
  const [isFirst, isLast] = [from === queryStart, to === queryEnd];
  const start = isFirst && !isLast ? from : from - 1;
  const end = isFirst && !isLast && bytes[to] === AMPERSAND ? to + 1 : to;
  const by = end - start;
  bytes.copyWithin(head.start + by, head.start, start);
  head.forgetTarget();
  head.start += by;
  head.methodStart += by;
  head.methodEnd += by;
  head.targetStart += by;
  head.pathStart += by;
  head.pathEnd += by;
  head.queryStart = isFirst && isLast ? head.pathEnd : queryStart + by;
}
