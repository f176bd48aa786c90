// The demo's progress output: one self-replacing line on a terminal, and plain lines elsewhere.
import type { WriteStream } from "node:tty";
import { stripVTControlCharacters } from "node:util";
import colors from "picocolors";

export class Progress {
  readonly #out: WriteStream;
  readonly #startedMs = performance.now();
  #hasLine = false;
  #isClosed = false;
  #lastStep = "";

  constructor(out: WriteStream) {
    this.#out = out;
  }

  /**
   * Shows the current activity. On a terminal it replaces the previous line. Elsewhere a repeated
   * step is written once.
   */
  step(text: string): void {
    if (this.#isClosed) return;
    if (!this.#out.isTTY) {
      if (text !== this.#lastStep) this.#out.write(`... ${text}\n`);
      this.#lastStep = text;
      return;
    }
    this.#out.write(`\r\u001b[K${colors.dim(this.#oneLine(`${this.#elapsed()}  ${text}`))}`);
    this.#hasLine = true;
  }

  /** Shows a status line that replaces the previous one. */
  status(text: string): void {
    if (this.#isClosed) return;
    if (!this.#out.isTTY) return void this.#out.write(`${text}\n`);
    this.#out.write(`\r\u001b[K${this.#oneLine(text)}`);
    this.#hasLine = true;
  }

  /** Prints a permanent line. */
  line(text: string): void {
    if (this.#isClosed) return;
    this.clear();
    this.#out.write(`${text}\n`);
  }

  clear(): void {
    if (this.#hasLine) this.#out.write("\r\u001b[K");
    this.#hasLine = false;
  }

  /** Suppresses all further output. */
  close(): void {
    this.#isClosed = true;
  }

  elapsedMs(): number {
    return performance.now() - this.#startedMs;
  }
  /** Truncates a long line and strips its colours, because a wrapped line cannot be replaced. */
  #oneLine(text: string): string {
    const plain = stripVTControlCharacters(text);
    const width = (this.#out.columns || 80) - 1;
    return plain.length <= width ? text : plain.slice(0, width);
  }
  #elapsed(): string {
    return `${(this.elapsedMs() / 1000).toFixed(1)} s`;
  }
}
