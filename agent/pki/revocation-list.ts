// A set of signed revocations, as servers and agents hold it. Lists merge by union, and an entry
// leaves only when it expires. An older or a restored list therefore undoes nothing.
import { revocationIn, type Summary } from "#agent/api/session/revocations.ts";
import { isStatementSigned } from "./signed-statement.ts";

const SIGNATURE_CHARS = 86;
/** A checksum is the sum of the signatures' first bytes, which only the signer can predict. */
const CHECKSUM_BYTES = 6;
const CHECKSUM_RANGE = 256 ** CHECKSUM_BYTES;

export interface ListEntry {
  readonly line: string;
  readonly id: string;
  readonly expiresHour: number;
  /** Counts the additions to this list, from 1. Other lists have other numbers. */
  readonly sequence: number;
}

export class RevocationList {
  /** The public key of all lines. Empty: unknown yet. */
  readonly signer: string;
  /** The number of the last addition. */
  sequence = 0;
  /** Entries that expire in this Unix hour or earlier are dropped. */
  expiredHour = 0;
  #ids = new Set<string>();
  #entries: ListEntry[] = [];
  #lines = new Set<string>();
  readonly #checksums = new Map<number, number>();
  readonly #sizes = new Map<number, number>();

  constructor(signer = "") {
    this.signer = signer;
  }

  get ids(): ReadonlySet<string> {
    return this.#ids;
  }

  get lines(): readonly string[] {
    return [...this.#lines];
  }

  get summary(): Summary {
    return [...this.#checksums];
  }

  /** One checksum of all entries that expire after this hour. */
  checksumAfter(expiredHour: number): number {
    let sum = 0;
    for (const [hour, checksum] of this.#checksums)
      if (hour > expiredHour) sum = (sum + checksum) % CHECKSUM_RANGE;
    return sum;
  }

  /** The number of entries that expire after this hour. */
  sizeAfter(expiredHour: number): number {
    let sum = 0;
    for (const [hour, size] of this.#sizes) if (hour > expiredHour) sum += size;
    return sum;
  }

  has(line: string): boolean {
    return this.#lines.has(line);
  }

  isSigned(line: string): boolean {
    const statement = line.slice(SIGNATURE_CHARS + 1);
    return isStatementSigned(this.signer, statement, line.slice(0, SIGNATURE_CHARS));
  }

  /** Adds a line from a trusted source, unless it is known or has expired. */
  add(line: string): void {
    if (!this.#isNew(line)) return;
    const { id, expiresHour } = revocationIn(line);
    this.#entries.push({ line, id, expiresHour, sequence: ++this.sequence });
    this.#lines.add(line);
    this.#ids.add(id);
    this.#sizes.set(expiresHour, (this.#sizes.get(expiresHour) ?? 0) + 1);
    const own = Buffer.from(line.slice(0, 8), "base64url").readUIntBE(0, CHECKSUM_BYTES);
    const sum = (this.#checksums.get(expiresHour) ?? 0) + own;
    this.#checksums.set(expiresHour, sum % CHECKSUM_RANGE);
  }

  /** Adds lines from a host. Stops at the first forged one, and then returns false. */
  merge(lines: readonly string[]): boolean {
    for (const line of lines) {
      if (this.#isNew(line) && !this.isSigned(line)) return false;
      this.add(line);
    }
    return true;
  }

  #isNew(line: string): boolean {
    return !this.#lines.has(line) && revocationIn(line).expiresHour > this.expiredHour;
  }

  /** The entries after that sequence number, except for the hours in which `other` is the same. */
  after(sequence: number, other: Summary = []): readonly ListEntry[] {
    const theirs = new Map(other);
    return this.#entries
      .slice(this.#entries.findLastIndex((one) => one.sequence <= sequence) + 1)
      .filter(({ expiresHour: hour }) => theirs.get(hour) !== this.#checksums.get(hour));
  }

  /** Sets `expiredHour`. A lower value admits entries again, after a clock was corrected. */
  expire(expiredHour: number): void {
    if (expiredHour === this.expiredHour) return;
    this.expiredHour = expiredHour;
    this.#entries = this.#entries.filter(({ expiresHour }) => expiresHour > expiredHour);
    this.#lines = new Set(this.#entries.map(({ line }) => line));
    this.#ids = new Set(this.#entries.map(({ id }) => id));
    for (const byHour of [this.#checksums, this.#sizes])
      for (const hour of byHour.keys()) if (hour <= expiredHour) byHour.delete(hour);
  }
}
