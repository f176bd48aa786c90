// Parses JSON that may be invalid.

/** Like JSON.parse, but returns undefined for invalid text, which no valid text gives. */
export function tryParseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}
