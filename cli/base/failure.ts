// The error that ends a command, with a remedy and an exit code. cli/run.ts prints it.

import type { Result } from "#agent/base/result.ts";
import { type Lines, safeText } from "./safe-text.ts";

export const EXIT_FAILED = 1;
export const EXIT_USAGE = 2;

export class CommandFailure extends Error {
  readonly exitCode: number;
  /** The remedy, printed on its own line. */
  readonly hint: string | undefined;

  /** The line breaks of `this.message` are only those between the given lines. */
  constructor(message: Lines, hint?: string, exitCode = EXIT_FAILED) {
    super(safeText(message));
    this.exitCode = exitCode;
    this.hint = hint;
  }
}

/** For a command line that is wrong whatever the mesh holds. An unknown name is a plain failure. */
export const usage = (message: Lines, hint?: string): CommandFailure =>
  new CommandFailure(message, hint, EXIT_USAGE);

/** Returns the value, or throws the error as a usage error. */
export function orUsage<T>(result: Result<T, string>): T {
  if (result.ok) return result.value;
  throw usage(result.error);
}
