// The list of the executable's parts that no agent runs. The build appends it to the file as a last
// line (systemd/packages/unused-pages.ts).
import { closeSync, fstatSync, openSync, readSync } from "node:fs";

/** Offsets in a file: of the first byte, and after the last one. */
export type FileRange = readonly [from: number, to: number];

export const PAGE_BYTES = 4_096;
const LABEL = "\nunused pages: ";
const LINE_BYTES_MAX = 32_768;

/** `ranges` must be sorted and disjoint. */
export function formatUnusedPages(ranges: readonly FileRange[]): string {
  const line = `${LABEL}${JSON.stringify(ranges)}\n`;
  if (line.length > LINE_BYTES_MAX) throw new Error(`too many unused ranges: ${ranges.length}`);
  return line;
}

/** Empty for a file without the list, such as Deno's executable. */
export function readUnusedPages(path: string): FileRange[] {
  const fd = openSync(path, "r");
  try {
    const bytes = Buffer.alloc(LINE_BYTES_MAX);
    const from = Math.max(0, fstatSync(fd).size - bytes.length);
    const tail = bytes.toString("latin1", 0, readSync(fd, bytes, 0, bytes.length, from));
    const list = new RegExp(`${LABEL}([[\\],\\d]+)\n$`).exec(tail)?.[1];
    return list === undefined ? [] : (JSON.parse(list) as FileRange[]);
  } finally {
    closeSync(fd);
  }
}

/** The parts of `range` that none of the sorted `others` covers. */
export function without([from, to]: FileRange, others: readonly FileRange[]): FileRange[] {
  const rest: FileRange[] = [];
  let at = from;
  for (const [start, end] of [...others, [to, to] as const]) {
    if (at < Math.min(start, to)) rest.push([at, Math.min(start, to)]);
    at = Math.max(at, end);
  }
  return rest;
}
