// Limits the interim responses (1xx, RFC 9110 15.2) per request; RFC 9110 sets no limit. They are
// cheap for a server to send, each must be forwarded, and they pile up in memory if the client does
// not read.

/** Enough for a 102 every few seconds of a long operation, and a few 103s. */
export const INTERIM_MAX = 100;
/** Total size of their heads. Enough for two heads of maximum size. */
export const INTERIM_BYTES_MAX = 131_072;

export class InterimAllowance {
  #count = 0;
  #bytes = 0;

  /** Resets the allowance for the next request. */
  begin(): void {
    this.#count = 0;
    this.#bytes = 0;
  }

  /** Counts one interim response. Returns false if a limit is exceeded. */
  spend(headBytes: number): boolean {
    this.#count++;
    this.#bytes += headBytes;
    return this.#count <= INTERIM_MAX && this.#bytes <= INTERIM_BYTES_MAX;
  }
}
