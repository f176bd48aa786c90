// Makes text safe for a terminal or a CI log. Terminal applies it to all output, so no command cleans
// the names, keys and messages that it prints.

/** A string is always one line. Only a list makes several. */
export type Lines = string | readonly string[];

/** Control characters but the tab, line separators, and bidirectional text marks. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is taken out
const UNSAFE_CHARACTERS = /[\x00-\x08\x0a-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]/g;

const CSI = "\x1b[";
/** Starts the CLI's own escape sequences, such as colours. Input cannot guess the number. */
export const OWN_CSI = `${CSI}${Math.floor(Math.random() * 2 ** 52)};`;

/** Replaces each unsafe character by a space, so that the columns of a table stay aligned. */
export const safeText = (lines: Lines): string =>
  (typeof lines === "string" ? [lines] : lines).map(safeLine).join("\n");

const safeLine = (line: string): string =>
  line
    .replace(UNSAFE_CHARACTERS, (found, at) => (line.startsWith(OWN_CSI, at) ? found : " "))
    .replaceAll(OWN_CSI, CSI);

/** For a text whose line breaks are all the CLI's own, such as YAML, PEM or a script. */
export const linesOf = (text: string): string[] => text.trimEnd().split("\n");

/** Puts an empty line between the parts. */
export const paragraphs = (parts: readonly Lines[]): string[] =>
  parts.flatMap((part) => ["", part].flat()).slice(1);
