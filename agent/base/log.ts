// Structured logs: one JSON object a line. Secrets and raw peer bytes never get here (STYLE, "Errors").

export type LogLevel = "error" | "warn" | "info" | "debug";
export type LogFields = {
  readonly [name: string]: string | number | boolean | undefined | readonly string[];
};

/** `error` means wake someone, `warn` degraded, `info` state changed, `debug` the rest. */
export interface Log {
  /** The data path checks this first, so that it builds no fields for a line that is dropped. */
  readonly isDebug?: boolean;
  error(message: string, fields?: LogFields): void;
  warn(message: string, fields?: LogFields): void;
  info(message: string, fields?: LogFields): void;
  debug(message: string, fields?: LogFields): void;
}

/** Escapes what JSON.stringify leaves and a terminal obeys: DEL, C1 controls, line separators, marks that turn the direction of text. Peers
 *  choose some of the texts in a log; programs read the same values. */
export const escapeJsonForTerminal = (json: string): string =>
  json.replaceAll(
    /[\x7f-\x9f\u2028-\u202e\u2066-\u2069]/g,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );

const RANK: Record<LogLevel, number> = { error: 0, warn: 1, info: 2, debug: 3 };

export const isLogLevel = (text: string): text is LogLevel => Object.hasOwn(RANK, text);

export class LineLog implements Log {
  level: LogLevel;
  readonly #write: (line: string) => void;
  readonly #wallMs: () => number;

  constructor(level: LogLevel, deps: { write(line: string): void; wallMs(): number }) {
    this.level = level;
    this.#write = deps.write;
    this.#wallMs = deps.wallMs;
  }

  get isDebug(): boolean {
    return this.level === "debug";
  }

  error(message: string, fields?: LogFields): void {
    this.#line("error", message, fields);
  }
  warn(message: string, fields?: LogFields): void {
    this.#line("warn", message, fields);
  }
  info(message: string, fields?: LogFields): void {
    this.#line("info", message, fields);
  }
  debug(message: string, fields?: LogFields): void {
    this.#line("debug", message, fields);
  }

  #line(level: LogLevel, message: string, fields: LogFields | undefined): void {
    if (RANK[level] > RANK[this.level]) return;
    const time = new Date(this.#wallMs()).toISOString();
    this.#write(`${escapeJsonForTerminal(JSON.stringify({ time, level, message, ...fields }))}\n`);
  }
}

export const SILENT_LOG: Log = { error() {}, warn() {}, info() {}, debug() {} };

/** A destination of lines. No call blocks or throws; a failure is a rejected promise, and undefined means done. */
export interface LineWriter {
  /** Called before each write. */
  open?(): Promise<void> | undefined;
  /** Each line ends in a line feed. */
  write(lines: string): Promise<void> | undefined;
  close?(): void;
}
