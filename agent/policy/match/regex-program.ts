// Matches a whole value against an RE2 regex, within a budget of steps (ADR 102). re2js compiles the
// program, and this file runs it as an NFA (Thompson 1968). The library's own matchers cannot be
// interrupted, and its DFA may take 8 MiB for each regex.
import { RE2Set } from "re2js";
import { regexReason, regexSourceOf } from "#agent/api/schema/regex.ts";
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
  matchRune(rune: number): boolean;
}
const ALT = 1;
const ALT_MATCH = 2;
const EMPTY_WIDTH = 4;
const FAIL = 5;
const MATCH = 6;
/** This and all higher operations consume a byte. */
const RUNE = 8;

// Go's syntax.EmptyOp. Claims may contain line feeds.
const BEGIN_LINE = 1;
const END_LINE = 2;
const BEGIN_TEXT = 4;
const END_TEXT = 8;
const WORD_BOUNDARY = 16;
const NO_WORD_BOUNDARY = 32;
const LINE_FEED = 10;

export class RegexProgram {
  readonly #instructions: readonly Instruction[];
  readonly #start: number;
  /** By instruction: 1 + the position at which it was last visited. */
  readonly #visited: Int32Array;
  /** Instructions to visit at the current position. Each visit adds at most two. */
  readonly #pending: Int32Array;
  /** Instructions to visit at the next position. */
  readonly #next: Int32Array;
  #nextCount = 0;

  /** Returns undefined for a pattern that `apply` would reject. */
  static compile(pattern: string): RegexProgram | undefined {
    return regexReason(pattern) === undefined ? new RegexProgram(pattern) : undefined;
  }

  private constructor(pattern: string) {
    const set = new RE2Set();
    set.add(regexSourceOf(pattern));
    set.compile();
    this.#instructions = set.prog.inst;
    this.#start = set.prog.start;
    this.#visited = new Int32Array(this.size);
    this.#pending = new Int32Array(2 * this.size + 1);
    this.#next = new Int32Array(this.size);
  }

  /** The number of instructions. */
  get size(): number {
    return this.#instructions.length;
  }

  /** Returns false if the budget runs out. Allocates nothing for an ASCII value. */
  matches(value: string, budget: RegexBudget): boolean {
    if (budget.isExceeded) return false;
    const bytes = toByteString(value);
    budget.allowFor(bytes.length);
    // Clearing and the check for ASCII are much cheaper than a step for each element.
    if (!budget.spend((this.size + bytes.length) >> 3)) return false;
    this.#visited.fill(0);
    this.#next[0] = this.#start;
    this.#nextCount = 1;
    for (let at = 0; this.#nextCount > 0; at++) {
      if (this.#advance(bytes, at, budget)) return true;
      if (budget.isExceeded) return false;
    }
    return false;
  }

  /** Runs all threads at one position. Returns true if one matches at the end of the value. */
  #advance(bytes: string, at: number, budget: RegexBudget): boolean {
    const pending = this.#pending;
    const byte = byteAt(bytes, at);
    let count = 0;
    while (this.#nextCount > 0) pending[count++] = this.#next[--this.#nextCount] as number;
    let steps = 0;
    let isMatch = false;
    while (count > 0) {
      const index = pending[--count] as number;
      if (this.#visited[index] === at + 1) continue;
      this.#visited[index] = at + 1;
      steps++;
      const instruction = this.#instructions[index] as Instruction;
      if (instruction.op >= RUNE) this.#consume(instruction, byte);
      else if (instruction.op === MATCH) isMatch = byte < 0;
      else count = this.#follow(instruction, bytes, at, count);
    }
    budget.spend(steps);
    return isMatch;
  }

  #consume(instruction: Instruction, byte: number): void {
    if (byte >= 0 && instruction.matchRune(byte)) this.#next[this.#nextCount++] = instruction.out;
  }

  /** Adds the successors of an instruction that consumes nothing. Returns the new count. */
  #follow({ op, out, arg }: Instruction, bytes: string, at: number, count: number): number {
    if (op === FAIL || (op === EMPTY_WIDTH && (arg & ~contextAt(bytes, at)) !== 0)) return count;
    this.#pending[count] = out;
    if (op !== ALT && op !== ALT_MATCH) return count + 1;
    this.#pending[count + 1] = arg;
    return count + 2;
  }
}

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
