// Compiles the subset of the Common Expression Language (CEL) used by access log filters. An
// expression is type-checked once and becomes closures. It has no loops or regular expressions, so
// its length bounds its cost.
// https://github.com/google/cel-spec/blob/master/doc/langdef.md
import { err, ok, type Result } from "../result.ts";

/** A duration is a number of milliseconds. */
type CelType = "bool" | "int" | "string" | "duration";
/** Undefined is CEL's error value: an attribute is absent. */
type Value = boolean | number | string | undefined;

interface Term<S> {
  readonly type: CelType;
  read(subject: S): Value;
}

export interface CelEnvironment<S> {
  /** By dotted name. */
  readonly attributes: ReadonlyMap<string, Term<S>>;
  /**
   * Maps of strings. Each function returns the reader for one key, or the reason why the key is
   * rejected.
   */
  readonly maps: ReadonlyMap<string, (key: string) => Result<Term<S>["read"], string>>;
  /** Milliseconds. */
  parseDuration(text: string): Result<number, string>;
}

/**
 * Returns a predicate that is false where CEL yields an error, as in Envoy. A compile error reads
 * "has an error at POSITION: REASON", for the caller to prefix.
 */
export function compileCel<S>(
  text: string,
  environment: CelEnvironment<S>,
): Result<(subject: S) => boolean, string> {
  try {
    const { read } = new Parser(text, environment).parse();
    return ok((subject) => read(subject) === true);
  } catch (cause) {
    if (cause instanceof CelProblem) return err(cause.message);
    throw cause;
  }
}

class CelProblem extends Error {}

const DEPTH_MAX = 32;
const TOKEN =
  /[A-Za-z_][A-Za-z0-9_]*|[0-9]{1,15}|"(?:[^"\\\n]|\\["'\\])*"|'(?:[^'\\\n]|\\["'\\])*'|&&|\|\||[=!<>]=|\S/g;
const ORDERS = new Map<string, (left: number, right: number) => boolean>([
  ["<", (left, right) => left < right],
  ["<=", (left, right) => left <= right],
  [">", (left, right) => left > right],
  [">=", (left, right) => left >= right],
]);
const METHODS = new Map<string, (text: string, part: string) => boolean>([
  ["startsWith", (text, part) => text.startsWith(part)],
  ["endsWith", (text, part) => text.endsWith(part)],
  ["contains", (text, part) => text.includes(part)],
]);

const constant = <S>(type: CelType, value: Value): Term<S> => ({ type, read: () => value });
const present = <S>(read: Term<S>["read"]): Term<S> => ({
  type: "bool",
  read: (subject) => read(subject) !== undefined,
});

/** An absent operand makes the result absent. */
const binary = <S, T>(left: Term<S>, right: Term<S>, test: (a: T, b: T) => boolean): Term<S> => ({
  type: "bool",
  read: (subject) => {
    const a = left.read(subject);
    const b = right.read(subject);
    return a === undefined || b === undefined ? undefined : test(a as T, b as T);
  },
});

/** `decisive` is true for `||` and false for `&&`. A decisive operand wins over an error on either side. */
const logical = <S>(terms: readonly Term<S>[], decisive: boolean): Term<S> => ({
  type: "bool",
  read: (subject) => {
    let result: Value = !decisive;
    for (let i = 0; i < terms.length; i++) {
      const value = terms[i]?.read(subject);
      if (value === decisive) return decisive;
      if (value === undefined) result = undefined;
    }
    return result;
  },
});

class Parser<S> {
  readonly #tokens: readonly RegExpExecArray[];
  readonly #environment: CelEnvironment<S>;
  #at = 0;
  #depth = 0;

  constructor(text: string, environment: CelEnvironment<S>) {
    this.#tokens = [...text.matchAll(TOKEN)];
    this.#environment = environment;
  }

  parse(): Term<S> {
    const term = this.#or();
    if (this.#peek() !== "") this.#fail("expected a comparison, `&&`, `||` or the end");
    return this.#typed(term, "bool");
  }

  #or(): Term<S> {
    return this.#chain("||", () => this.#chain("&&", () => this.#relation()));
  }

  #chain(operator: "||" | "&&", operand: () => Term<S>): Term<S> {
    const first = operand();
    if (this.#peek() !== operator) return first;
    const terms = [this.#typed(first, "bool")];
    while (this.#take(operator)) terms.push(this.#typed(operand(), "bool"));
    return logical(terms, operator === "||");
  }

  #relation(): Term<S> {
    if (this.#peek(1) === "in" && /^["']/.test(this.#peek()) && this.#peek(2) !== "[") {
      const key = this.#text();
      this.#at++;
      return present(this.#entry(this.#name(), key));
    }
    const left = this.#unary();
    const operator = this.#peek();
    if (this.#take("in")) return this.#list(left);
    const order = ORDERS.get(operator);
    if (order === undefined && operator !== "==" && operator !== "!=") return left;
    if (order !== undefined && left.type !== "duration") this.#typed(left, "int");
    this.#at++;
    const right = this.#typed(this.#unary(), left.type);
    return binary(left, right, order ?? ((a, b) => (a === b) === (operator === "==")));
  }

  #list(left: Term<S>): Term<S> {
    this.#expect("[");
    const tests: Term<S>[] = [];
    while (!this.#take("]")) {
      if (tests.length > 0) this.#expect(",");
      tests.push(binary(left, this.#typed(this.#unary(), left.type), (a, b) => a === b));
    }
    return logical(tests, true);
  }

  #unary(): Term<S> {
    if (++this.#depth > DEPTH_MAX) this.#fail(`nest at most ${DEPTH_MAX} levels`);
    const term = this.#take("!")
      ? binary(this.#typed(this.#unary(), "bool"), constant("bool", false), (a, b) => a === b)
      : this.#method(this.#primary());
    this.#depth--;
    return term;
  }

  #method(receiver: Term<S>): Term<S> {
    if (!this.#take(".")) return receiver;
    const test = METHODS.get(this.#peek());
    if (test === undefined)
      return this.#fail(`known methods are ${[...METHODS.keys()].join(", ")}`);
    this.#typed(receiver, "string");
    this.#at++;
    const part = this.#enclosed(() => this.#typed(this.#or(), "string"));
    return binary(receiver, part, test);
  }

  #primary(): Term<S> {
    const token = this.#peek();
    if (token === "(") return this.#enclosed(() => this.#or());
    if (/^["']/.test(token)) return constant("string", this.#text());
    if (/^[0-9]/.test(token) && this.#take(token)) return constant("int", Number(token));
    if (this.#take("true") || this.#take("false")) return constant("bool", token === "true");
    if (this.#take("has")) return present(this.#enclosed(() => this.#attribute()).read);
    if (!this.#take("duration")) return this.#attribute();
    const ms = this.#environment.parseDuration(this.#enclosed(() => this.#text()));
    return ms.ok ? constant("duration", ms.value) : this.#fail(`the duration ${ms.error}`, -2);
  }

  #attribute(): Term<S> {
    const start = this.#at;
    const name = this.#name();
    if (this.#take("[")) {
      const read = this.#entry(name, this.#text());
      this.#expect("]");
      return { type: "string", read };
    }
    const { attributes, maps } = this.#environment;
    const known = [...attributes.keys(), ...[...maps.keys()].map((map) => `${map}['NAME']`)];
    const reason = `${name} is not supported; known are ${known.join(", ")}`;
    return attributes.get(name) ?? this.#fail(reason, start - this.#at);
  }

  #entry(map: string, key: string): Term<S>["read"] {
    const read = this.#environment.maps.get(map)?.(key) ?? err(`${map} is not a map`);
    return read.ok ? read.value : this.#fail(read.error, -1);
  }

  /** Stops before a method call. */
  #name(): string {
    if (!/^[A-Za-z_]/.test(this.#peek())) this.#fail("expected an attribute or a value");
    let name = this.#peek();
    for (this.#at++; this.#peek() === "." && this.#peek(2) !== "("; this.#at += 2)
      name += `.${this.#peek(1)}`;
    return name;
  }

  #text(): string {
    const token = this.#peek();
    if (!/^["']./s.test(token))
      this.#fail("expected text in quotes; a backslash escapes only quotes and itself");
    this.#at++;
    return token.slice(1, -1).replace(/\\(.)/g, "$1");
  }

  #enclosed<T>(inner: () => T): T {
    this.#expect("(");
    const value = inner();
    this.#expect(")");
    return value;
  }

  #typed(term: Term<S>, type: CelType): Term<S> {
    const hint = type === "duration" ? ", such as duration('500ms')" : "";
    return term.type === type ? term : this.#fail(`expected ${type}${hint}, not ${term.type}`, -1);
  }

  #peek(ahead = 0): string {
    return this.#tokens[this.#at + ahead]?.[0] ?? "";
  }

  #take(token: string): boolean {
    if (this.#peek() !== token) return false;
    this.#at++;
    return true;
  }

  #expect(token: string): void {
    if (!this.#take(token)) this.#fail(`expected \`${token}\``);
  }

  /** `offset`: the offending token, relative to the next token. */
  #fail(reason: string, offset = 0): never {
    const token = this.#tokens[this.#at + offset];
    const position = token === undefined ? "its end" : `character ${token.index + 1}`;
    throw new CelProblem(`has an error at ${position}: ${reason}`);
  }
}
