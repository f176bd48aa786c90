// Matches a whole value against an RE2 regex, within a budget of steps (ADR 102). re2js compiles the
// program, and this file runs it as an NFA (Thompson 1968). The library's own matchers cannot be
// interrupted, and its DFA may take 8 MiB for each regex.
import { RE2Set } from "re2js";
import { PROGRAM_SIZE_MAX, regexReason, regexSourceOf } from "#agent/api/schema/regex.ts";
import { assert } from "#agent/base/assert.ts";
import { toByteString } from "#agent/base/bytes.ts";
import { matchingSteps } from "./matching-steps.ts";

const STEPS_MIN = 50_000;
const STEPS_PER_BYTE = 256;
const STEPS_MAX = 1_000_000;

/**
 * The steps that one request's regexes and other route matches may take together. The limit grows
 * with the longest value, so that many small requests cannot cost much more than one large request.
 */
export class RegexBudget {
  #steps = 0;
  #limit: number;
  readonly #stepsMin: number;
  readonly #stepsMax: number;

  constructor(stepsMin = STEPS_MIN, stepsMax = STEPS_MAX) {
    this.#stepsMin = stepsMin;
    this.#stepsMax = stepsMax;
    this.#limit = stepsMin;
  }

  /** If true, results since the last reset() are unreliable, and the caller must fail closed. */
  get isExceeded(): boolean {
    return this.#steps > this.#limit;
  }

  get stepsLeft(): number {
    return this.#limit - this.#steps;
  }

  reset(): void {
    this.#steps = 0;
    this.#limit = this.#stepsMin;
  }

  /** Raises the limit for a value of this length in bytes, unless it is already exceeded. */
  allowFor(length: number): void {
    if (this.isExceeded) return;
    const allowed = Math.min(this.#stepsMax, this.#stepsMin + length * STEPS_PER_BYTE);
    this.#limit = Math.max(this.#limit, allowed);
  }

  /** Returns false if the budget is exceeded. */
  spend(steps: number): boolean {
    this.#steps += steps;
    if (this.isExceeded) return false;
    matchingSteps.total += steps;
    return true;
  }
}

/** An instruction of re2js, which follows Go's regexp/syntax.Inst. The library does not type it. */
interface Instruction {
  readonly op: number;
  readonly out: number;
  readonly arg: number;
  /** One rune, which may ignore case, or the first and last rune of each range. */
  readonly runes: ArrayLike<number>;
  matchRune(rune: number): boolean;
}
const ALT = 1;
const ALT_MATCH = 2;
const EMPTY_WIDTH = 4;
const FAIL = 5;
const MATCH = 6;
/** This and all higher operations consume a byte. */
const RUNE = 8;
const RUNE1 = 9;

// Go's syntax.EmptyOp. Claims may contain line feeds.
const BEGIN_LINE = 1;
const END_LINE = 2;
const BEGIN_TEXT = 4;
const END_TEXT = 8;
const WORD_BOUNDARY = 16;
const NO_WORD_BOUNDARY = 32;
const LINE_FEED = 10;

// Matching is synchronous, so all programs of a thread share these lists.
const INSTRUCTIONS_MAX = PROGRAM_SIZE_MAX + 2;
/** By instruction: 1 + the position at which it was last visited. */
const visited = new Int32Array(INSTRUCTIONS_MAX);
/** Instructions to visit at the current position: those of `next`, and one more for each branch. */
const pending = new Uint16Array(2 * INSTRUCTIONS_MAX);
/** Instructions to visit at the next position. */
const next = new Uint16Array(INSTRUCTIONS_MAX);

export class RegexProgram {
  /** The number of instructions. */
  readonly size: number;
  /** See writeProgram(). */
  readonly #code: Uint16Array;
  readonly #start: number;

  /** Returns undefined for a pattern that `apply` would reject. */
  static compile(pattern: string): RegexProgram | undefined {
    return regexReason(pattern) === undefined ? new RegexProgram(pattern) : undefined;
  }

  private constructor(pattern: string) {
    const set = new RE2Set();
    set.add(regexSourceOf(pattern));
    set.compile();
    this.size = set.prog.inst.length;
    assert(this.size <= INSTRUCTIONS_MAX, "a regex program is larger than its bound");
    this.#code = writeProgram(set.prog.inst);
    this.#start = set.prog.start;
  }

  /** Returns false if the budget runs out. Allocates nothing for an ASCII value. */
  matches(value: string, budget: RegexBudget): boolean {
    if (budget.isExceeded) return false;
    const bytes = toByteString(value);
    budget.allowFor(bytes.length);
    // Clearing and the check for ASCII are much cheaper than a step for each element.
    if (!budget.spend((this.size + bytes.length) >> 3)) return false;
    visited.fill(0, 0, this.size);
    next[0] = this.#start;
    return run(this.#code, bytes, budget);
  }
}

// biome-ignore lint/complexity/noExcessiveCognitiveComplexity: a call for each position costs more than its instructions
function run(code: Uint16Array, bytes: string, budget: RegexBudget): boolean {
  const { stepsLeft } = budget;
  let steps = 0;
  let isMatch = false;
  for (let at = 0, nextCount = 1; nextCount > 0 && steps <= stepsLeft; at++) {
    const byte = byteAt(bytes, at);
    let count = 0;
    while (nextCount > 0) pending[count++] = next[--nextCount] as number;
    while (count > 0) {
      const index = pending[--count] as number;
      if (visited[index] === at + 1) continue;
      visited[index] = at + 1;
      steps++;
      const op = code[3 * index] as number;
      const out = code[3 * index + 1] as number;
      const arg = code[3 * index + 2] as number;
      if (op >= RUNE) {
        if (op === RUNE1 ? byte === arg : isInSet(code, arg, byte)) next[nextCount++] = out;
      } else if (op === MATCH) isMatch = byte < 0;
      else if (op !== FAIL && (op !== EMPTY_WIDTH || (arg & ~contextAt(bytes, at)) === 0)) {
        pending[count++] = out;
        if (op === ALT || op === ALT_MATCH) pending[count++] = arg;
      }
    }
  }
  // spend() counts nothing beyond the limit, but the thread has taken these steps.
  if (!budget.spend(steps)) matchingSteps.total += steps;
  return isMatch;
}

/**
 * Writes (op, out, arg) for each instruction, and then sets of 256 bits. The argument of RUNE1 is its
 * byte, and that of RUNE is the offset of its set.
 */
function writeProgram(instructions: readonly Instruction[]): Uint16Array {
  const code: number[] = [];
  const sets: number[] = [];
  for (const instruction of instructions) {
    const { op, out, arg, runes } = instruction;
    if (op < RUNE) code.push(op, out, arg);
    else if (op === RUNE1) code.push(op, out, Math.min(runes[0] as number, 256));
    else {
      code.push(RUNE, out, 3 * instructions.length + sets.length);
      sets.push(...byteSetOf(instruction));
    }
  }
  return new Uint16Array(code.concat(sets));
}

function byteSetOf(instruction: Instruction): number[] {
  const { runes } = instruction;
  const words = new Array<number>(16).fill(0);
  const add = (first: number, last: number): void => {
    for (let byte = first; byte <= Math.min(last, 255); byte++)
      words[byte >> 4] = (words[byte >> 4] as number) | (1 << (byte & 15));
  };
  for (let i = 1; i < runes.length; i += 2) add(runes[i - 1] as number, runes[i] as number);
  // In Latin-1, the cases of a letter differ in one bit.
  if (runes.length === 1)
    for (const rune of [runes[0] as number, (runes[0] as number) ^ 32])
      if (instruction.matchRune(rune)) add(rune, rune);
  return words;
}

const isInSet = (code: Uint16Array, offset: number, byte: number): boolean =>
  byte >= 0 && ((code[offset + (byte >> 4)] as number) & (1 << (byte & 15))) !== 0;

/** Returns -1 outside the value. */
const byteAt = (bytes: string, at: number): number =>
  at >= 0 && at < bytes.length ? bytes.charCodeAt(at) : -1;

/** The empty-width assertions that hold at a position. */
function contextAt(bytes: string, at: number): number {
  const before = byteAt(bytes, at - 1);
  const after = byteAt(bytes, at);
  let context = WORD[before + 1] === WORD[after + 1] ? NO_WORD_BOUNDARY : WORD_BOUNDARY;
  if (before < 0) context |= BEGIN_TEXT;
  if (before < 0 || before === LINE_FEED) context |= BEGIN_LINE;
  if (after < 0) context |= END_TEXT;
  if (after < 0 || after === LINE_FEED) context |= END_LINE;
  return context;
}

/** By 1 + byte: whether it is a word character. */
const WORD = Array.from({ length: 257 }, (_, i) => i > 0 && /\w/.test(String.fromCharCode(i - 1)));
