// Where a command reads and writes: the process's own streams, or a test's.

export interface Terminal {
  /** A line (or several) for standard output. */
  out(text: string): void;
  /** A line for standard error: progress, warnings, what went wrong. */
  err(text: string): void;
  /** Standard output has no reader any more. */
  readonly isOutClosed?: boolean;
  readonly isColour: boolean;
  readonly env: Readonly<Record<string, string | undefined>>;
  readStdin(): Promise<string>;
  /** A line typed at a prompt that does not show it; all of standard input where that is no terminal. */
  readSecret(label: string): Promise<string>;
  nowMs(): number;
  sleep(ms: number): Promise<void>;
}

/** The process's own. Colour only for people: on a TTY, without NO_COLOR (no-color.org). */
export function processTerminal(): Terminal {
  let isOutClosed = false;
  const { stdout, stderr, stdin, env } = process;
  // The reader of the pipe has left, as in `meshctl tap | head`.
  stdout.on("error", (cause: NodeJS.ErrnoException) => {
    if (cause.code !== "EPIPE") throw cause;
    isOutClosed = true;
  });
  return {
    get isOutClosed() {
      return isOutClosed;
    },
    out: (text) => void stdout.write(`${text}\n`),
    err: (text) => void stderr.write(`${text}\n`),
    isColour: stdout.isTTY === true && !env["NO_COLOR"] && env["TERM"] !== "dumb",
    env,
    readStdin: async () => {
      const chunks: Uint8Array[] = [];
      for await (const chunk of stdin) chunks.push(chunk);
      return Buffer.concat(chunks).toString("utf8");
    },
    readSecret(label) {
      return stdin.isTTY === true ? typeSecret(label) : this.readStdin();
    },
    nowMs: () => Date.now(),
    sleep: (ms) => new Promise((resolve) => setTimeout(resolve, ms)),
  };
}

const INTERRUPT = "\u0003";
const ENDS: readonly string[] = ["\r", "\n", "\u0004"];
const ERASES: readonly string[] = ["\b", "\u007f"];
const EXIT_INTERRUPTED = 130;

/** In raw mode: the terminal shows nothing, and takes lines longer than the 4,095 bytes of its ordinary mode. */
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
