// The one reader of the text that users supply. A file may be a pipe or a device without an end, so
// each has a limit.
import { closeSync, createReadStream, fstatSync, openSync, readFileSync, readSync } from "node:fs";

/** The limit of a token, key, certificate, script or other file of settings. */
export const SMALL_FILE_BYTES_MAX = 4 * 1_048_576;

/** Throws the errors of node:fs, and an Error without a `code` that names the limit. */
export function readBoundedBytes(path: string, bytesMax: number): Buffer {
  const fd = openSync(path, "r");
  try {
    const stats = fstatSync(fd);
    if (stats.size > bytesMax) throw tooLarge(path, bytesMax);
    if (stats.isFile() && stats.size > 0) return readFileSync(fd);
    const bytes = Buffer.allocUnsafe(bytesMax + 1); // untouched pages cost nothing
    for (let length = 0; length <= bytesMax; ) {
      const count = readSync(fd, bytes, length, bytes.length - length, null);
      if (count === 0) return bytes.subarray(0, length);
      length += count;
    }
    throw tooLarge(path, bytesMax);
  } finally {
    closeSync(fd);
  }
}

export const readBoundedText = (path: string, bytesMax = SMALL_FILE_BYTES_MAX): string =>
  decodeText(readBoundedBytes(path, bytesMax));

/** Like readBoundedText(), for a server that must not wait for a disk. */
export const readSmallFile = (path: string): Promise<string> =>
  readStreamText(createReadStream(path), path);

/** `name` is for the error. */
export async function readStreamText(
  chunks: AsyncIterable<Uint8Array>,
  name: string,
  bytesMax = SMALL_FILE_BYTES_MAX,
): Promise<string> {
  const parts: Uint8Array[] = [];
  let length = 0;
  for await (const part of chunks) {
    length += part.length;
    if (length > bytesMax) throw tooLarge(name, bytesMax);
    parts.push(part);
  }
  return decodeText(Buffer.concat(parts));
}

const tooLarge = (name: string, bytesMax: number): Error =>
  new Error(`${name} is too large: more than ${bytesMax} bytes`);

/** `>` of Windows PowerShell 5 writes UTF-16. Without a byte order mark, a text is UTF-8. */
const UTF16: Readonly<Record<string, "utf-16le" | "utf-16be">> = {
  fffe: "utf-16le",
  feff: "utf-16be",
};
const decoderFor = (start: Buffer): TextDecoder =>
  new TextDecoder(UTF16[start.toString("hex", 0, 2)]);

/**
 * Drops the byte order mark. Invalid bytes become U+FFFD, which is harmless in a comment, and which
 * the parsers refuse in a value.
 */
export const decodeText = (bytes: Buffer): string => decoderFor(bytes).decode(bytes);

/** Decodes a file of any size in pieces. */
export async function* readTextChunks(path: string): AsyncIterable<string> {
  let decoder: TextDecoder | undefined;
  for await (const bytes of createReadStream(path)) {
    decoder ??= decoderFor(bytes);
    yield decoder.decode(bytes, { stream: true });
  }
}
