// Evaluates the CEL expressions of log filters and metric tags on a data thread, within a budget
// for each call (docs/design/telemetry.md). A thread loads this file only if its host has an
// expression.
import {
  type CelInput,
  CelScalar,
  celEnv,
  celError,
  celFunc,
  celMethod,
  celUint,
  isCelError,
  isCelUint,
  plan,
} from "@bufbuild/cel";
import type { Attribute, AttributeValue } from "#agent/api/telemetry/call-attributes.ts";
import {
  type Expression,
  type ExpressionUse,
  parseExpression,
} from "#agent/api/telemetry/expression.ts";
import { ok, type Result } from "#agent/base/result.ts";
import type { LoggedCall } from "#agent/contracts/logs/logged-call.ts";
import { CHARS_PER_STEP, stepsToRead } from "#agent/policy/match/matching-steps.ts";
import { RegexBudget, RegexProgram } from "#agent/policy/match/regex-program.ts";

/** For all filters of one call, and again for its tags. See matching-steps.ts for the unit. */
const STEPS_PER_CALL = 20_000;
/** The library needs up to 2 µs for an operation that yields an error. */
const STEPS_PER_OPERATION = 50;

/** At the limit, the cache starts again. */
const COMPILED_MAX = 1_024;
/** A longer value is not stored for comparison with the next call's. */
const STORED_CHARS_MAX = 256;

/** Undefined is CEL's error: an attribute is absent, or an operation has failed. */
type Value = boolean | bigint | number | string | undefined;
export type Evaluate = (call: LoggedCall) => Value;

export class Evaluator {
  readonly #budget = new RegexBudget(STEPS_PER_CALL, STEPS_PER_CALL);
  /** The regexes of the expression that is running. */
  #regexes: ReadonlyMap<string, RegexProgram | undefined> = new Map();
  /** Parsing is slow, and each new snapshot repeats its expressions for each workload and side. */
  readonly #compiled = new Map<string, Result<Evaluate, string>>();
  readonly #env = celEnv({
    funcs: replacedFunctions(this.#budget, (pattern) => this.#regexes.get(pattern)),
  });

  /** Renews the budget. */
  beginCall(): void {
    this.#budget.reset();
  }

  /** As in Envoy, an error matches nothing. A call over budget matches, so a client cannot hide it. */
  filter(text: string): Result<(call: LoggedCall) => boolean, string> {
    const compiled = this.compile(text, "filter");
    if (!compiled.ok) return compiled;
    const evaluate = compiled.value;
    return ok((call) => evaluate(call) === true || this.#budget.isExceeded);
  }

  /** The function returns undefined once the budget is exceeded. */
  compile(text: string, use: ExpressionUse): Result<Evaluate, string> {
    const key = `${use} ${text}`;
    if (this.#compiled.size >= COMPILED_MAX) this.#compiled.clear();
    const compiled = this.#compiled.get(key) ?? this.#plan(text, use);
    this.#compiled.set(key, compiled);
    return compiled;
  }

  #plan(text: string, use: ExpressionUse): Result<Evaluate, string> {
    const parsed = parseExpression(text, use);
    if (!parsed.ok) return parsed;
    const { tree, patterns, operations } = parsed.value;
    const budget = this.#budget;
    const regexes = new Map(patterns.map((one) => [one, RegexProgram.compile(one)]));
    const run = plan(this.#env, tree);
    const inputs = new Inputs(parsed.value, budget);
    let last: Value;
    return ok((call) => {
      if (budget.isExceeded) return undefined;
      if (inputs.areUnchangedIn(call)) return last;
      if (!budget.spend((operations + 1) * STEPS_PER_OPERATION)) return undefined;
      this.#regexes = regexes;
      const result = inputs.record(call, run);
      if (budget.isExceeded) return undefined;
      const value = isCelError(result)
        ? undefined
        : isCelUint(result)
          ? result.value
          : (result as Value);
      last = inputs.isComplete ? value : undefined;
      return value;
    });
  }
}

const ABSENT = celError("the attribute is absent");

/**
 * The attributes that the last evaluation read, in order. If the next call has the same values, it
 * has the same result, and the library need not run. That is the usual case of a filter on status.
 */
class Inputs {
  readonly #budget: RegexBudget;
  /** Getters, so that `&&` and `||` still skip the attributes that are expensive to read. */
  readonly #variables: Record<string, CelInput> = {};
  readonly #read: Attribute[] = [];
  readonly #values: AttributeValue[] = [];
  #count = 0;
  /** False if the last evaluation was over budget, or read a value that was not stored. */
  isComplete = false;
  #call: LoggedCall | undefined;

  constructor({ attributes }: Expression, budget: RegexBudget) {
    this.#budget = budget;
    for (const [i, attribute] of attributes.entries())
      Object.defineProperty(this.#variables, `_${i}`, { get: () => this.#variable(attribute) });
  }

  areUnchangedIn(call: LoggedCall): boolean {
    if (!this.isComplete) return false;
    for (let i = 0; i < this.#count; i++)
      if (this.#valueOf(this.#read[i] as Attribute, call) !== this.#values[i]) return false;
    return !this.#budget.isExceeded;
  }

  record<T>(call: LoggedCall, run: (variables: Record<string, CelInput>) => T): T {
    this.#call = call;
    this.#count = 0;
    this.isComplete = true;
    const result = run(this.#variables);
    this.#call = undefined;
    this.isComplete &&= !this.#budget.isExceeded;
    return result;
  }

  #variable(attribute: Attribute) {
    const value = this.#valueOf(attribute, this.#call as LoggedCall);
    const isStored = typeof value !== "string" || value.length <= STORED_CHARS_MAX;
    this.isComplete &&= isStored;
    this.#read[this.#count] = attribute;
    this.#values[this.#count++] = isStored ? value : undefined;
    if (value === undefined) return ABSENT;
    return attribute.type === "int" ? BigInt(value) : value;
  }

  #valueOf({ read }: Attribute, call: LoggedCall): AttributeValue {
    if (this.#budget.isExceeded) return undefined;
    const value = read(call);
    if (typeof value === "string") this.#budget.spend(stepsToRead(value));
    return value;
  }
}

/**
 * Replaces the library's functions whose cost can exceed one pass over their arguments, and the
 * conversions that take more than Envoy's do.
 */
function replacedFunctions(
  budget: RegexBudget,
  regexOf: (pattern: string) => RegexProgram | undefined,
) {
  const { BOOL, DOUBLE, INT, STRING, UINT } = CelScalar;
  const sizeOf = (text: string): bigint => BigInt(budget.spend(text.length) ? [...text].length : 0);
  return [
    celMethod("matches", STRING, [STRING], BOOL, function (pattern) {
      return regexOf(pattern)?.matches(this, budget) === true;
    }),
    celMethod("contains", STRING, [STRING], BOOL, function (part) {
      const comparisons = Math.max(0, this.length - part.length) * part.length;
      return budget.spend(Math.floor(comparisons / CHARS_PER_STEP)) && this.includes(part);
    }),
    celFunc("_+_", [STRING, STRING], STRING, (a, b) =>
      budget.spend(stepsToRead(a) + stepsToRead(b)) ? a + b : "",
    ),
    celFunc("size", [STRING], INT, sizeOf),
    celMethod("size", STRING, [], INT, function () {
      return sizeOf(this);
    }),
    celFunc("double", [STRING], DOUBLE, (text) => {
      if (text.trim() === "" || Number.isNaN(Number(text))) throw ABSENT;
      return Number(text);
    }),
    celFunc("int", [STRING], INT, (text) => integerIn(text, BigInt.asIntN)),
    celFunc("uint", [STRING], UINT, (text) => celUint(integerIn(text, BigInt.asUintN))),
  ];
}

/** Takes decimal digits only, as Envoy does. The library turns the exception into CEL's error. */
function integerIn(text: string, wrap: (bits: number, value: bigint) => bigint): bigint {
  const value = /^[+-]?\d{1,20}$/.test(text) ? BigInt(text) : undefined;
  if (value === undefined || wrap(64, value) !== value) throw ABSENT;
  return value;
}
