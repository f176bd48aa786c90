// A file that threads and processes read and write in place. Offsets are in bytes.

export interface SharedFile {
  /** Leaves the bytes unchanged that it cannot read, as beyond the file's end. */
  read(into: Uint8Array, offset: number): void;
  /** Never throws. A failed write is lost. */
  write(bytes: Uint8Array, offset: number): void;
}
