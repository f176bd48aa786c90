// Removes headers and query parameters that must not reach the app. Call it after the request is
// decided, because it changes the received bytes.

import { readLatin1 } from "#agent/base/bytes.ts";
import { DASH, FOLDED, isNameOrDisguise } from "./grammar.ts";
import { type Head, nameBitOf, type RequestHead, SEARCHED_NAMES_MAX } from "./head.ts";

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
    for (let i = 0; i < names.length; i++) {
      const name = names[i] as string;
      for (let at = findFolded(head, name, 0); at >= 0; at = findFolded(head, name, at + 1))
        dropFolded(head, at, names);
    }
    return;
  }
  const folded = new Set(names.map(foldedText));
  for (let i = 0; i < head.fieldCount; i++)
    if (folded.has(foldedText(head.name(i)))) dropFolded(head, i, names);
}

const FRAMING = ["content-length", "transfer-encoding"];

/** Framing needs its exact name. The removal of `content_length` must not turn a body into a request. */
function dropFolded(head: Head, index: number, names: readonly string[]): void {
  for (const name of FRAMING) if (head.isNamed(index, name) && !names.includes(name)) return;
  head.dropField(index);
}

/** Like Head.find(), for every name that folds like `lowerName`. */
function findFolded(head: Head, lowerName: string, from: number): number {
  const { bytes, fields, dropped, fieldCount } = head;
  const { length } = lowerName;
  const first = lowerName.charCodeAt(0);
  if (FOLDED[first] !== DASH && (head.nameBits & nameBitOf(length, first)) === 0) return -1;
  for (let i = from; i < fieldCount; i++) {
    const start = fields[i * 4] as number;
    if ((fields[i * 4 + 1] as number) - start !== length || dropped[i] === 1) continue;
    let at = 0;
    while (at < length && FOLDED[bytes[start + at] as number] === FOLDED[lowerName.charCodeAt(at)])
      at++;
    if (at === length) return i;
  }
  return -1;
}

/** The values of all fields whose name folds like `lowerName`. Undefined if all have exactly that name. */
export function foldedValues(head: Head, lowerName: string): string[] | undefined {
  const first = findFolded(head, lowerName, 0);
  let other = first;
  while (other >= 0 && head.isNamed(other, lowerName))
    other = findFolded(head, lowerName, other + 1);
  if (other < 0) return undefined;
  const values: string[] = [];
  for (let at = first; at >= 0; at = findFolded(head, lowerName, at + 1))
    values.push(head.value(at));
  return values;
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
