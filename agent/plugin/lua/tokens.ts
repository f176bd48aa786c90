// Splits a script into tokens, with the context that script-check.ts needs. It validates nothing,
// because the interpreter does. https://www.lua.org/manual/5.2/manual.html#3.1

export interface Token {
  readonly is: "name" | "keyword" | "string" | "other";
  /** A string has double quotes, however it was written. Its escapes are not decoded. */
  readonly text: string;
  /** From 1. */
  readonly line: number;
  /** True within the arguments of pcall() or xpcall(). */
  readonly isProtected: boolean;
  /** The last part of the name of the innermost named function around it. */
  readonly within: string | undefined;
  /** For `(`: the position of its `)`. */
  closedAt?: number;
}

const KEYWORDS = new Set(
  `and break do else elseif end false for function goto if in local nil not or repeat return then
  true until while`.split(/\s+/),
);
const OPENING = ["(", "function", "if", "do", "repeat"];
const CLOSING = [")", "end", "until"];

const TOKEN = new RegExp(
  [
    /(?:--)?\[(?<level>=*)\[(?<long>.*?)(?:\]\k<level>\]|$)/,
    /--[^\n]*|\s+/,
    /(?<quote>["'])(?<short>(?:\\.|(?!\k<quote>)[^\\])*)\k<quote>?/,
    /\d[\w.]*|[\w\u0080-\uffff]+|\.+|::|[=~<>]=|./,
  ]
    .map(({ source }) => source)
    .join("|"),
  "gs",
);

type Scope = Pick<Token, "isProtected" | "within">;

export function readTokens(source: string): Token[] {
  const words = readWords(source);
  const open: { token: Token; inner: Scope }[] = [];
  return words.map((word, at) => {
    const scope = open.at(-1)?.inner ?? { isProtected: false, within: undefined };
    const token: Token = { ...word, ...scope };
    if (OPENING.includes(word.text)) {
      const isProtected =
        scope.isProtected || (word.text === "(" && /^x?pcall$/.test(words[at - 1]?.text ?? ""));
      const within =
        (word.text === "function" ? functionName(words, at) : undefined) ?? scope.within;
      open.push({ token, inner: { isProtected, within } });
    }
    const closed = CLOSING.includes(word.text) ? open.pop() : undefined;
    if (closed !== undefined) closed.token.closedAt = at;
    return token;
  });
}

type Word = Pick<Token, "is" | "text" | "line">;

function readWords(source: string): Word[] {
  const words: Word[] = [];
  let line = 1;
  for (const { 0: text, groups } of source.matchAll(TOKEN)) {
    const content = groups?.["long"] ?? groups?.["short"];
    if (!/^(?:--|\s)/.test(text))
      words.push(
        content === undefined
          ? { is: kindOf(text), text, line }
          : { is: "string", text: `"${content}"`, line },
      );
    line += text.split("\n").length - 1;
  }
  return words;
}

function kindOf(text: string): Token["is"] {
  if (KEYWORDS.has(text)) return "keyword";
  return /^[a-z_]/i.test(text) ? "name" : "other";
}

/** Returns `c` for `function a.b:c`, and undefined for an anonymous function. */
function functionName(words: readonly Word[], keywordAt: number): string | undefined {
  let at = keywordAt + 1;
  while (words[at]?.is === "name" && [".", ":"].includes(words[at + 1]?.text ?? "")) at += 2;
  return words[at]?.is === "name" ? words[at]?.text : undefined;
}
