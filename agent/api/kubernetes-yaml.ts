// Parses YAML as Kubernetes does (sigs.k8s.io/yaml 1.6.0), where that differs from the YAML 1.2 of
// our library: merge keys, indentation within brackets and quotes, integers, and a few details of
// scalars and line ends.
import {
  Composer,
  CST,
  type Document,
  isNode,
  isScalar,
  Lexer,
  LineCounter,
  Parser,
  type Scalar,
  type ScalarTag,
  visit,
} from "yaml";

/** Uses of one anchor, where nested aliases multiply. */
const ALIASES_MAX = 1_000;
/** Keys that the merges of one document copy. An alias shares its value, but a merge copies it. */
const MERGED_KEYS_MAX = 100_000;

/** Syntax errors are in each document's `errors`. A text with only comments has no documents. */
export function parseKubernetesYaml(text: string, lines = new LineCounter()): Document.Parsed[] {
  const composer = new Composer({
    strict: false, // a comment needs no space before it
    customTags: (tags) => [INTEGER, ...tags],
    uniqueKeys: (a, b) => isScalar(a) && isScalar(b) && a.value === b.value && !isMergeKey(a),
  });
  return [...composer.compose(tokensOf(text, lines))];
}

function* tokensOf(text: string, lines: LineCounter) {
  const parser = new Parser(lines.addNewLine);
  lines.addNewLine(0);
  for (const lexeme of lexemesOf(text)) yield* parser.next(lexeme);
  yield* parser.end();
}

/** The library's lexemes, with the same total length. CST.SCALAR precedes each unquoted scalar. */
function* lexemesOf(text: string): Generator<string> {
  const all = [...lenientLexer().lex(text.replace(/\r(?!\n)/g, "\n"))];
  for (let i = 0; i < all.length; i++) {
    const lexeme = all[i] as string;
    const isUnquoted = all[i - 1] === CST.SCALAR;
    const cut = isUnquoted ? lexemesOfCutColon(all, i) : 0;
    i += cut;
    if (cut > 0) yield `${lexeme}:`;
    else if (isUnquoted || !lexeme.startsWith('"')) yield lexeme;
    else yield* withoutEscapedApostrophes(lexeme);
  }
}

/**
 * In `[2001:db8::]`, the last colon belongs to the address. Returns how many lexemes after the
 * scalar stand for that colon: before a comma, an empty value follows it.
 */
function lexemesOfCutColon(all: readonly string[], at: number): number {
  if (all[at + 1] !== ":" || !all[at]?.endsWith(":")) return 0;
  const count = all[at + 2] === CST.SCALAR && all[at + 3] === "" ? 3 : 1;
  return /^[,\]}]$/.test(all[at + count + 1] ?? "") ? count : 0;
}

/** YAML has no such escape. Spaces follow the text in place of the backslashes. */
function withoutEscapedApostrophes(quoted: string): readonly string[] {
  const valid = quoted.replace(/\\./gs, (one) => (one === "\\'" ? "'" : one));
  return valid === quoted ? [valid] : [valid, " ".repeat(quoted.length - valid.length)];
}

type LexerStep = () => Generator<string, unknown>;
/** Private members of the library's lexer. The tests fail if a new version changes them. */
interface LexerInternals {
  /** The indentation that the next line of the current node must have. */
  indentNext: number;
  parseFlowCollection: LexerStep;
  parseQuotedScalar: LexerStep;
}

/** Within brackets and quotes, a line may have any indentation. The library has no such option. */
function lenientLexer(): Lexer {
  const lexer = new Lexer();
  const internals = lexer as unknown as LexerInternals;
  for (const name of ["parseFlowCollection", "parseQuotedScalar"] as const) {
    const step = internals[name];
    internals[name] = function* () {
      const { indentNext } = internals;
      internals.indentNext = 0;
      const next = yield* step.call(lexer);
      internals.indentNext = indentNext;
      return next;
    };
  }
  return lexer;
}

/** The integers of YAML 1.1, without base 60. A leading zero means octal. */
const INTEGER: ScalarTag = {
  tag: "tag:yaml.org,2002:int",
  default: true,
  test: /^[-+]?(?:0b_*[01][01_]*|0x_*[\da-fA-F][\da-fA-F_]*|0[0-7_]*|[1-9][\d_]*)$/,
  resolve: (text) =>
    (text.startsWith("-") ? -1 : 1) * Number(text.replace(/[-+_]/g, "").replace(/^0(?=\d)/, "0o")),
};

const isMergeKey = (key: unknown): key is Scalar =>
  isScalar(key) && key.type === "PLAIN" && key.value === "<<";

/**
 * Throws for an invalid alias or merge. Unlike in the YAML specification, a merge also replaces the
 * keys before it. `onReplaced` receives each such key whose value changes, with the merge's offset.
 */
export function valueOfDocument(
  document: Document,
  onReplaced: (offset: number, key: string) => void,
): unknown {
  let mergedKeys = 0;
  const count = (keys: number): void => {
    mergedKeys += keys;
    if (mergedKeys > MERGED_KEYS_MAX)
      throw new Error(`merges more than ${MERGED_KEYS_MAX} keys with \`<<\`: split the document`);
  };
  visit(document, {
    Pair(_, { key }) {
      if (!isMergeKey(key)) return;
      key.addToJSMap = (context, map, node) => {
        const merged: unknown = isNode(node) ? node.toJSON(null, context) : node;
        for (const [name, value] of entriesOf([merged].flat(), count)) {
          const before = Object.getOwnPropertyDescriptor(map, name);
          if (before !== undefined && before.value !== value) onReplaced(key.range?.[0] ?? 0, name);
          // An assignment to `__proto__` would change the prototype.
          Object.defineProperty(map, name, {
            value,
            writable: true,
            enumerable: true,
            configurable: true,
          });
        }
      };
    },
  });
  return document.toJS({ maxAliasCount: ALIASES_MAX });
}

/** An earlier mapping wins. `count` receives the number of keys of each. */
function entriesOf(
  mappings: readonly unknown[],
  count: (keys: number) => void,
): ReadonlyMap<string, unknown> {
  const entries = mappings.toReversed().flatMap((one) => {
    if (typeof one !== "object" || one === null || Array.isArray(one))
      throw new Error("has a `<<` whose value is neither a mapping nor a list of mappings");
    const own = Object.entries(one);
    count(own.length);
    return own;
  });
  return new Map(entries);
}
