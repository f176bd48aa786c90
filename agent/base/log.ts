// Structured logging: one JSON object per line. Never pass secrets or raw peer bytes (STYLE,
// "Errors").

export type LogLevel = "error" | "warn" | "info" | "debug";
export type LogFields = {
  readonly [name: string]: string | number | boolean | undefined | readonly string[];
};

/**
 * Levels: `error` needs an operator now, `warn` is degraded service, `info` is a state change,
 * `debug` is everything else.
 */
export interface Log {
  /** The data path checks this first, so that it builds no fields for a line that is dropped. */
  readonly isDebug?: boolean;
  error(message: string, fields?: LogFields): void;
  warn(message: string, fields?: LogFields): void;
  info(message: string, fields?: LogFields): void;
  debug(message: string, fields?: LogFields): void;
}

/**
 * Escapes characters that JSON.stringify leaves but terminals interpret: DEL, C1 controls, line
 * separators and bidirectional marks. Peers control some logged text. The parsed values do not
 * change, except that U+FFFD replaces a lone surrogate, which strict parsers reject (RFC 7493 2.1).
 */
export const escapeJsonForTerminal = (json: string): string =>
  json.replaceAll(/[\x7f-\x9f\u2028-\u202e\u2066-\u2069]|\\\\|\\ud[89a-f]../g, (found) => {
    if (found.length === 1) return `\\u${found.charCodeAt(0).toString(16).padStart(4, "0")}`;
    return found === "\\\\" ? found : "\\ufffd";
  });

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

/**
 * A sink for log lines. No method blocks or throws: a rejected promise means failure, and undefined
 * means done.
 */
export interface LineWriter {
  /** Called before each write. */
  open?(): Promise<void> | undefined;
  /** Each line ends in a line feed. The caller reuses the memory once the write has ended. */
  write(lines: Buffer): Promise<void> | undefined;
  close?(): void;
}
