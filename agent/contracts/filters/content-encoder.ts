// The interface between the compression filter and the runtime's encoders
// (agent/os/compression/encoders.ts). All calls are synchronous.

export interface Encoding {
  /** The content coding (RFC 9110 8.4.1). */
  readonly name: "zstd" | "br" | "gzip";
  readonly level: number;
}

/** Compresses one body. */
export interface ContentEncoder {
  /** Returns output from which a client can decode all content so far. Throws if the library fails. */
  write(content: Uint8Array, isLast: boolean): Uint8Array;
  /** Frees the library's memory. */
  close(): void;
}

export interface ContentEncoders {
  /** Allocates nothing before the first write. */
  open(encoding: Encoding): ContentEncoder;
  /** The CPU time of the calling thread. */
  cpuMs(): number;
}
