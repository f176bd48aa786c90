// Reads a file that a user names, up to a limit. It may be a pipe or a device without an end.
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

/** UTF-8, or UTF-16LE, which `>` of Windows PowerShell 5 writes. Drops the byte order mark. */
const decodeText = (bytes: Buffer): string =>
  new TextDecoder(bytes[0] === 0xff && bytes[1] === 0xfe ? "utf-16le" : "utf-8").decode(bytes);
