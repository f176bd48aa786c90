// Splits event streams into records (RecordIO or lines). Both readers run in linear time and are
// independent of HTTP chunk boundaries.

const NEWLINE = 10;
const LENGTH_DIGITS_MAX = 20;

/** Mesos' RecordIO: `LENGTH\nBYTES`, repeated (https://mesos.apache.org/documentation/latest/recordio/). Throws on a malformed length,
 *  on a record above `bytesMax`, and if the stream ends inside a record. */
export async function* readRecords(
  chunks: AsyncIterable<Buffer>,
  bytesMax: number,
): AsyncIterable<Buffer> {
  const reader = new RecordReader(bytesMax);
  for await (const chunk of chunks) yield* reader.read(chunk);
  if (reader.isInside) throw new Error("the event stream ended inside an event");
}

class RecordReader {
  readonly #bytesMax: number;
  #digits = "";
  #pieces: Buffer[] = [];
  /** Bytes still missing from the current record. Undefined while its length is being read. */
  #lacking: number | undefined;

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax;
  }

  get isInside(): boolean {
    return this.#digits !== "";
  }

  *read(chunk: Buffer): Iterable<Buffer> {
    for (let rest = chunk; rest.length > 0; ) {
      if (this.#lacking === undefined) rest = this.#readLength(rest);
      if (this.#lacking === undefined) return;
      const piece = rest.subarray(0, this.#lacking);
      this.#pieces.push(piece);
      this.#lacking -= piece.length;
      rest = rest.subarray(piece.length);
      if (this.#lacking > 0) return;
      yield Buffer.concat(this.#pieces);
      [this.#digits, this.#pieces, this.#lacking] = ["", [], undefined];
    }
  }

  /** Returns the bytes after the length. */
  #readLength(chunk: Buffer): Buffer {
    const end = chunk.indexOf(NEWLINE);
    this.#digits += chunk.toString("latin1", 0, end < 0 ? LENGTH_DIGITS_MAX + 1 : end);
    if (this.#digits.length > LENGTH_DIGITS_MAX || !/^\d+$/.test(this.#digits))
      throw new Error("the event stream is not in RecordIO format");
    if (Number(this.#digits) > this.#bytesMax)
      throw new Error(`an event is larger than ${this.#bytesMax} bytes`);
    if (end >= 0) this.#lacking = Number(this.#digits);
    return chunk.subarray(end + 1);
  }
}

/**
 * Reads a Kubernetes watch stream: one event per line. An unfinished last line is dropped. Throws
 * on a line above `bytesMax`.
 */
export async function* readLines(
  chunks: AsyncIterable<Buffer>,
  bytesMax: number,
): AsyncIterable<Buffer> {
  let pieces: Buffer[] = [];
  let bytes = 0;
  for await (let chunk of chunks) {
    for (let end = chunk.indexOf(NEWLINE); end >= 0; end = chunk.indexOf(NEWLINE)) {
      if (bytes + end > 0) yield Buffer.concat([...pieces, chunk.subarray(0, end)]);
      [pieces, bytes, chunk] = [[], 0, chunk.subarray(end + 1)];
    }
    pieces.push(chunk);
    bytes += chunk.length;
    if (bytes > bytesMax) throw new Error(`an event is larger than ${bytesMax} bytes`);
  }
}
