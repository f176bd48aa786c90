// Decodes a compressed body as a client does.
import { brotliDecompressSync, constants, gunzipSync, zstdDecompressSync } from "node:zlib";

/** Throws if the body is invalid, or truncated although `isWhole`. */
export function decompress(encoding: string | undefined, body: Uint8Array, isWhole = true): Buffer {
  const upTo = (finishFlush: number) => (isWhole ? {} : { finishFlush });
  if (encoding === "gzip") return gunzipSync(body, upTo(constants.Z_SYNC_FLUSH));
  if (encoding === "br") return brotliDecompressSync(body, upTo(constants.BROTLI_OPERATION_FLUSH));
  if (encoding === "zstd") return zstdDecompressSync(body, upTo(constants.ZSTD_e_flush));
  return Buffer.from(body);
}
