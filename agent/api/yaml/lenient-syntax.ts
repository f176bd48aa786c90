// Rewrites the syntax that Kubernetes accepts (sigs.k8s.io/yaml 1.6.0) as YAML 1.2: unindented lines
// within brackets and quotes, and a few details of scalars and comments. It uses the lexer of the
// package `yaml`, which is slow, so only a document that needs it comes here.
import { CST, Lexer, parseDocument } from "yaml";

/** Spaces that one document may gain. */
const PADDING_MAX = 4_194_304;

/** Every line keeps its number. */
export function toStrictYaml(text: string): string {
  const all = indentedLexemes(text);
  let strict = "";
  for (let i = 0; i < all.length; i++) {
    if (all[i] !== CST.SCALAR) {
      strict += strictLexeme(all[i] as string, all[i - 1] ?? "");
      continue;
    }
    const scalar = all[++i] ?? "";
    const cut = lexemesOfCutColon(all, i);
    strict += cut > 0 ? `'${scalar.replaceAll("'", "''")}:'` : scalar;
    i += cut;
  }
  return strict;
}

/** CST.SCALAR precedes each unquoted scalar. */
function indentedLexemes(text: string): string[] {
  const lexer = lenientLexer();
  let padding = 0;
  const indented = (): string => {
    padding += lexer.indent;
    return `\n${" ".repeat(padding > PADDING_MAX ? 0 : lexer.indent)}`;
  };
  return Array.from(lexer.lex(text), (one) => (lexer.indent ? one.replace(/\n/g, indented) : one));
}

/** YAML has no escape for an apostrophe, and needs a space before a comment. */
function strictLexeme(lexeme: string, before: string): string {
  if (lexeme.startsWith('"')) return lexeme.replace(/\\./gs, (one) => (one === "\\'" ? "'" : one));
  if (lexeme.startsWith("#") && /\S$/.test(before)) return ` ${lexeme}`;
  return lexeme === CST.DOCUMENT || lexeme === CST.FLOW_END ? "" : lexeme;
}

const EXPLAINED_CHARS_MAX = 65_536;

/** For a missing colon, js-yaml blames the next line. Undefined for a long text, which costs too much. */
export const firstSyntaxError = (text: string) =>
  text.length > EXPLAINED_CHARS_MAX
    ? undefined
    : parseDocument(text, { prettyErrors: false, uniqueKeys: false }).errors[0];

/** Matches every text with such an address. YAML 1.2 reads it as a mapping, without an error. */
export const CUT_COLON = /::[,\]}]/;

/**
 * In `[2001:db8::]`, the last colon belongs to the address. Returns how many lexemes after the
 * scalar stand for that colon: before a comma, an empty value follows it.
 */
function lexemesOfCutColon(all: readonly string[], at: number): number {
  if (all[at + 1] !== ":" || !all[at]?.endsWith(":")) return 0;
  const count = all[at + 2] === CST.SCALAR && all[at + 3] === "" ? 3 : 1;
  return /^[,\]}]$/.test(all[at + count + 1] ?? "") ? count : 0;
}

type LexerStep = () => Generator<string, unknown>;
interface LenientLexer extends Pick<Lexer, "lex"> {
  /** The indentation that YAML 1.2 demands within the current brackets or quotes. 0 outside them. */
  indent: number;
  // Private members of the library's lexer. The tests fail if a new version changes them.
  /** The indentation that the next line of the current node must have. */
  indentNext: number;
  parseFlowCollection: LexerStep;
  parseQuotedScalar: LexerStep;
}

/** Within brackets and quotes, a line may have any indentation. The library has no such option. */
function lenientLexer(): LenientLexer {
  const lexer = Object.assign(new Lexer(), { indent: 0 }) as unknown as LenientLexer;
  for (const name of ["parseFlowCollection", "parseQuotedScalar"] as const) {
    const step = lexer[name];
    lexer[name] = function* () {
      const { indent, indentNext } = lexer;
      Object.assign(lexer, { indent: indent || indentNext, indentNext: 0 });
      const next = yield* step.call(lexer);
      Object.assign(lexer, { indent, indentNext });
      return next;
    };
  }
  return lexer;
}
