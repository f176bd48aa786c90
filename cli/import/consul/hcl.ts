// Parses the data subset of HCL 1, the format of `consul config write`
// (https://github.com/hashicorp/hcl/tree/v1.0.0#syntax). It rejects everything else, such as
// `${...}`. docs/design/plugins.md explains why no library is used.
import { STEP_VALUES_MAX } from "#agent/api/input-limits.ts";
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { err, ok, type Result } from "#agent/base/result.ts";

const DEPTH_MAX = 32;
const BLANK = /\s+|(?:#|\/\/)[^\n]*|\/\*[\s\S]*?\*\//y;
const WORD = /[A-Za-z_][\w.-]*/y;
const STRING = /"(?:[^"\\\n]|\\.)*"/y;
const NUMBER = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?![\w.])/y;
const BOOLEAN = /(?:true|false)(?![\w.-])/y;
const HEREDOC = /<<-?(\w+)\r?\n([\s\S]*?)^[ \t]*\1\r?$/my;

interface HclError {
  /** 1-based. */
  readonly line: number;
  /** Never quotes the input. */
  readonly reason: string;
}

class Malformed extends Error {}

/** Blocks of one name become a list of objects; `a "b" {}` is `{a: {b: {}}}`. */
export function parseHcl(text: string): Result<Mapping, HclError> {
  const reader = new Reader(text);
  try {
    return ok(reader.body(0));
  } catch (error) {
    if (error instanceof Malformed) return err({ line: reader.line(), reason: error.message });
    throw error;
  }
}

function blocksOf(value: unknown): Mapping[] {
  const blocks = [value].flat();
  if (blocks.every(isMapping)) return blocks;
  throw new Malformed("an attribute is given twice");
}

class Reader {
  readonly #text: string;
  #at = 0;
  #values = 0;

  constructor(text: string) {
    this.#text = text;
  }

  line(): number {
    return this.#text.slice(0, this.#at).split("\n").length;
  }

  /** Ends at the end of the text at depth 0, and at `}` otherwise. */
  body(depth: number): Mapping {
    const found = new Map<string, unknown>();
    const blocks = new Map<string, Mapping[]>();
    while (this.#match(depth === 0 ? /$/y : /\}/y) === undefined) {
      const key = this.#key();
      const value = this.#match(/=/y) === undefined ? this.#block(depth) : this.#value(depth);
      const before = found.get(key);
      if (before === undefined) found.set(key, value);
      else {
        const all = blocks.getOrInsertComputed(key, () => blocksOf(before));
        for (const block of blocksOf(value)) all.push(block);
        found.set(key, all);
      }
      this.#match(/,/y);
    }
    return Object.fromEntries(found);
  }

  #count(depth: number): void {
    if (depth >= DEPTH_MAX) throw new Malformed(`nested too deeply: more than ${DEPTH_MAX} levels`);
    if (++this.#values > STEP_VALUES_MAX)
      throw new Malformed(`more than ${STEP_VALUES_MAX} values`);
  }

  #block(depth: number): Mapping {
    this.#count(depth);
    if (this.#match(/\{/y) !== undefined) return this.body(depth + 1);
    return Object.fromEntries([[this.#key("`=` or `{`"), this.#block(depth + 1)]]);
  }

  #key(expected = "a name"): string {
    const key = this.#string() ?? this.#match(WORD)?.[0];
    if (key === undefined) throw new Malformed(`expected ${expected}`);
    return key;
  }

  #value(depth: number): unknown {
    this.#count(depth);
    if (this.#match(/\{/y) !== undefined) return this.body(depth + 1);
    if (this.#match(/\[/y) !== undefined) return this.#list(depth + 1);
    const text = this.#string() ?? this.#match(HEREDOC)?.[2];
    if (text !== undefined) return text;
    const literal = this.#match(NUMBER) ?? this.#match(BOOLEAN);
    if (literal === undefined) throw new Malformed("expected text, a number, a list or an object");
    return JSON.parse(literal[0]);
  }

  #list(depth: number): unknown[] {
    const items: unknown[] = [];
    while (this.#match(/\]/y) === undefined) {
      items.push(this.#value(depth));
      if (this.#match(/,|(?=\])/y) === undefined) throw new Malformed("expected `,` or `]`");
    }
    return items;
  }

  #string(): string | undefined {
    const quoted = this.#match(STRING)?.[0];
    if (quoted === undefined) return undefined;
    if (quoted.includes("${")) throw new Malformed("the text holds a template; render it first");
    try {
      return String(JSON.parse(quoted.replaceAll("\t", "\\t")));
    } catch {
      throw new Malformed("the text holds an unknown escape");
    }
  }

  /** Skips blanks and comments first. */
  #match(pattern: RegExp): RegExpExecArray | undefined {
    while (this.#step(BLANK) !== undefined);
    return this.#step(pattern);
  }

  #step(pattern: RegExp): RegExpExecArray | undefined {
    pattern.lastIndex = this.#at;
    const found = pattern.exec(this.#text) ?? undefined;
    if (found !== undefined) this.#at = pattern.lastIndex;
    return found;
  }
}
