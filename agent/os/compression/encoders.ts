// gzip, Brotli and zstd encoders that run on the calling thread (docs/design/gateways.md). A stream
// of node:zlib sends each write to a thread pool, so this file calls the stream's native handle, as
// gzipSync() does. That handle is undocumented: encoders.test.ts checks it under Bun and Deno.
import {
  constants,
  createBrotliCompress,
  createGzip,
  createZstdCompress,
  type Gzip,
} from "node:zlib";
import { assert } from "#agent/base/assert.ts";
import { concat } from "#agent/base/bytes.ts";
import type {
  ContentEncoder,
  ContentEncoders,
  Encoding,
} from "#agent/contracts/filters/content-encoder.ts";
import { isBun } from "#agent/os/sys/runtime.ts";
import { threadCpuMs } from "#agent/os/sys/thread-cpu.ts";

export const CONTENT_ENCODERS: ContentEncoders = {
  open: (encoding) => new ZlibEncoder(encoding),
  cpuMs: threadCpuMs,
};

/** 256 KiB, which bounds an encoder's memory. RFC 9659 allows zstd at most 8 MB. */
const WINDOW_BITS = 18;
/** The stream's own output buffer stays unused. */
const chunkSize = constants.Z_MIN_CHUNK;
const OUTPUT = new Uint8Array(65_536);

const CODECS = {
  gzip: {
    create: (level: number) => createGzip({ chunkSize, level }),
    flush: constants.Z_SYNC_FLUSH,
    finish: constants.Z_FINISH,
  },
  br: {
    create: (level: number) =>
      createBrotliCompress({
        chunkSize,
        params: {
          [constants.BROTLI_PARAM_QUALITY]: level,
          [constants.BROTLI_PARAM_LGWIN]: WINDOW_BITS,
        },
      }),
    flush: constants.BROTLI_OPERATION_FLUSH,
    finish: constants.BROTLI_OPERATION_FINISH,
  },
  zstd: {
    create: (level: number) =>
      createZstdCompress({
        chunkSize,
        params: {
          [constants.ZSTD_c_compressionLevel]: level,
          [constants.ZSTD_c_windowLog]: WINDOW_BITS,
        },
      }),
    flush: constants.ZSTD_e_flush,
    finish: constants.ZSTD_e_end,
  },
};

type Range = [bytes: Uint8Array, start: number, length: number];

interface NativeStream extends Gzip {
  readonly _handle: { writeSync(mode: number, ...inputAndOutput: [...Range, ...Range]): void };
  readonly _writeState: readonly [outputLeft: number, inputLeft: number];
}

class ZlibEncoder implements ContentEncoder {
  readonly #encoding: Encoding;
  #stream: NativeStream | undefined;

  constructor(encoding: Encoding) {
    this.#encoding = encoding;
  }

  write(content: Uint8Array, isLast: boolean): Uint8Array {
    const { name, level } = this.#encoding;
    // libdeflate is faster and compresses better, but takes only a whole body.
    if (isBun && name === "gzip" && isLast && this.#stream === undefined)
      return Bun.gzipSync(
        content as Uint8Array<ArrayBuffer>,
        { library: "libdeflate", level } as Bun.LibdeflateCompressionOptions,
      );
    const { create, flush, finish } = CODECS[name];
    // The assertion below reports an error. Without a listener, its event would end the thread.
    this.#stream ??= create(level).on("error", () => {}) as NativeStream;
    const stream = this.#stream;
    const parts: Uint8Array[] = [];
    for (let left = content.length; ; ) {
      stream._handle.writeSync(
        isLast ? finish : flush,
        content,
        content.length - left,
        left,
        OUTPUT,
        0,
        OUTPUT.length,
      );
      assert(!stream.destroyed, "an encoder accepts any content");
      const [outputLeft, inputLeft] = stream._writeState;
      if (outputLeft > 0) return concat([...parts, OUTPUT.subarray(0, OUTPUT.length - outputLeft)]);
      parts.push(OUTPUT.slice());
      left = inputLeft;
    }
  }

  close(): void {
    this.#stream?.destroy();
  }
}
