// Catches errors, and reads the message and the code of a caught value, which has the type `unknown`.

/** An Error's message. Any other value is converted to a string. */
export const messageOf = (error: unknown): string =>
  error instanceof Error ? error.message : String(error);

/** An Error's stack trace, or its message if it has no trace. */
export const stackOf = (error: unknown): string =>
  (error instanceof Error ? error.stack : undefined) ?? messageOf(error);

/** An Error's `code`, such as `ENOENT`. Undefined if it has none. */
export const codeOf = (error: unknown): string | undefined =>
  error instanceof Error && "code" in error && error.code !== undefined
    ? String(error.code)
    : undefined;

/** Undefined if `read` throws. For input that may be malformed, and files that may have vanished. */
export function unlessThrown<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
