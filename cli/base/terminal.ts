// A command's input and output: the process's own streams, or a test's.

import { readStreamText } from "#agent/io/bounded-file.ts";
import { type Lines, safeText } from "./safe-text.ts";

export interface Terminal {
  /** Writes to standard output, through safeText(). */
  out(lines: Lines): void;
  /** The same for standard error: progress, warnings and errors. */
  err(lines: Lines): void;
  /** True once standard output has no reader. */
  readonly isOutClosed?: boolean;
  readonly isColour: boolean;
  readonly env: Readonly<Record<string, string | undefined>>;
  /** Rejects beyond `bytesMax`. Default: SMALL_FILE_BYTES_MAX. */
  readStdin(bytesMax?: number): Promise<string>;
  /** Prompts for a line without echo. If standard input is not a terminal, reads all of it. */
  readSecret(label: string): Promise<string>;
  /** Prompts for yes or no. Absent: standard input or standard error is not a terminal. */
  confirm?(question: string): Promise<boolean>;
  nowMs(): number;
  sleep(ms: number): Promise<void>;
}

/** The process's own streams. Colour is used only on a TTY without NO_COLOR (no-color.org). */
export function processTerminal(): Terminal {
  let isOutClosed = false;
  const { stdout, stderr, stdin, env } = process;
  // The pipe's reader has exited, as in `meshctl tap | head`.
  stdout.on("error", (cause: NodeJS.ErrnoException) => {
    if (cause.code !== "EPIPE") throw cause;
    isOutClosed = true;
  });
  return {
    get isOutClosed() {
      return isOutClosed;
    },
    out: (lines) => void stdout.write(`${safeText(lines)}\n`),
    err: (lines) => void stderr.write(`${safeText(lines)}\n`),
    isColour: stdout.isTTY === true && !env["NO_COLOR"] && env["TERM"] !== "dumb",
    env,
    readStdin: (bytesMax) => readStreamText(stdin, "standard input", bytesMax),
    readSecret(label) {
      return stdin.isTTY === true ? typeSecret(label) : this.readStdin();
    },
    ...(stdin.isTTY === true && stderr.isTTY === true && { confirm }),
    nowMs: () => Date.now(),
    sleep: (ms) => new Promise((resolve) => setTimeout(resolve, ms)),
  };
}

/** The end of the input counts as no. */
async function confirm(question: string): Promise<boolean> {
  const { stdin, stderr } = process;
  const { createInterface } = await import("node:readline");
  stderr.write(`${safeText(question)} [y/N] `);
  if (stdin.readableEnded) return false;
  for await (const line of createInterface({ input: stdin })) return /^y(es)?$/i.test(line.trim());
  return false;
}

const INTERRUPT = "\u0003";
const ENDS: readonly string[] = ["\r", "\n", "\u0004"];
const ERASES: readonly string[] = ["\b", "\u007f"];
const EXIT_INTERRUPTED = 130;

/**
 * Uses raw mode, which disables echo and allows lines longer than the 4,095 bytes of canonical
 * mode.
 */
async function typeSecret(label: string): Promise<string> {
  const { stdin, stderr } = process;
  stderr.write(`${label} (not shown): `);
  stdin.setRawMode(true);
  let typed = "";
  try {
    for await (const chunk of stdin) {
      for (const character of String(chunk)) {
        if (character === INTERRUPT) {
          stdin.setRawMode(false);
          stderr.write("\n");
          process.exit(EXIT_INTERRUPTED);
        }
        if (ENDS.includes(character)) return typed;
        typed = ERASES.includes(character) ? typed.slice(0, -1) : typed + character;
      }
    }
    return typed;
  } finally {
    stdin.setRawMode(false);
    stderr.write("\n");
  }
}

/** Exits regardless of leftover threads or sockets, but only after the output has been flushed. */
export async function exitAfterOutput(exitCode: number): Promise<never> {
  for (const stream of [process.stdout, process.stderr])
    await new Promise<void>((resolve) => {
      stream.on("error", () => resolve()); // the reader has gone
      stream.end(() => resolve()); // a write's callback would fire before a full pipe has drained
    });
  return process.exit(exitCode);
}
