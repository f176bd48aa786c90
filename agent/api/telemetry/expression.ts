// Parses and type-checks the CEL expressions of log filters and metric tags
// (docs/design/telemetry.md). The library has a parser and an evaluator, but no checker. An agent
// loads this file only if it has an expression.
// https://github.com/google/cel-spec/blob/master/doc/langdef.md
import { type CelEnv, celEnv, parse } from "@bufbuild/cel";
import { parseDuration } from "#agent/api/schema/duration.ts";
import { regexReason } from "#agent/api/schema/regex.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { ATTRIBUTE_NAMES, type Attribute, attributeAt, isHeaderMap } from "./call-attributes.ts";

type Expr = NonNullable<ReturnType<typeof parse>["expr"]>;
type Call = Extract<Expr["exprKind"], { case: "callExpr" }>["value"];

export interface Expression {
  /** Each attribute is replaced by the variable `_INDEX`, and each duration by its milliseconds. */
  readonly tree: Expr;
  readonly attributes: readonly Attribute[];
  /** The arguments of `matches`, each extended to match a whole value. */
  readonly patterns: readonly string[];
  /** The number of operators and function calls. */
  readonly operations: number;
}

/** A filter yields a bool. A tag yields a value that can be printed. */
export type ExpressionUse = "filter" | "tag";

/** An error reads "has an error at character N: REASON", to follow the field's name. */
export function parseExpression(text: string, use: ExpressionUse): Result<Expression, string> {
  const failure = (offset: number, reason: string) =>
    err(`has an error at character ${offset + 1}: ${reason}`);
  const excess = [...text.matchAll(/[([{]/g)][BRACKETS_MAX];
  if (excess !== undefined)
    return failure(excess.index, `write at most ${BRACKETS_MAX} opening brackets`);
  let parsed: ReturnType<typeof parse>;
  try {
    parsed = parse(`${text}\n`); // the parser needs a line feed after a comment
  } catch (cause) {
    const { location, rawMessage } = cause as ParseError;
    return failure(location?.start.offset ?? 0, rawMessage ?? messageOf(cause));
  }
  try {
    return ok(new Checker().check(parsed.expr as Expr, use));
  } catch (cause) {
    if (!(cause instanceof Rejection)) throw cause;
    return failure(parsed.sourceInfo?.positions[`${cause.at.id}`] ?? 0, cause.message);
  }
}

/** The library does not export this type. */
interface ParseError {
  readonly location?: { readonly start: { readonly offset: number } };
  readonly rawMessage?: string;
}

class Rejection extends Error {
  readonly at: Expr;

  constructor(at: Expr, reason: string) {
    super(reason);
    this.at = at;
  }
}

/** Bounds the nesting, on which the time to parse depends. */
const BRACKETS_MAX = 64;
const OPERATIONS_MAX = 256;
const METHODS = ["startsWith", "endsWith", "contains", "matches", "size"];
const CONVERSIONS = ["string", "int", "uint", "double", "bool"];
const NUMBERS = ["int", "uint", "double"];
const PRINTABLE = ["string", "bool", ...NUMBERS];
const ORDERS = ["_<_", "_<=_", "_>_", "_>=_"];

let standard: CelEnv | undefined;

/** A type is its name in CEL, such as `int`, `list(string)` or `map(string, int)`. */
class Checker {
  readonly #attributes: Attribute[] = [];
  readonly #patterns: string[] = [];
  #operations = 0;

  /** Modifies `tree`. */
  check(tree: Expr, use: ExpressionUse): Expression {
    const type = this.#typeOf(tree);
    if (use === "filter") expectType(tree, type, "bool");
    else if (!PRINTABLE.includes(type))
      throw new Rejection(tree, `expected a string, a number or a bool, not ${type}`);
    const operations = this.#operations;
    return { tree, attributes: this.#attributes, patterns: this.#patterns, operations };
  }

  #typeOf(node: Expr): string {
    const attribute = attributeIn(node);
    if (attribute !== undefined) {
      const name = `_${this.#attributes.push(attribute) - 1}`;
      node.exprKind = { case: "identExpr", value: { $typeName: "cel.expr.Expr.Ident", name } };
      return attribute.type;
    }
    const { case: kind, value } = node.exprKind;
    if (kind === "constExpr") return `${value.constantKind.case}`.replace(/(?:64)?Value$/, "");
    if (++this.#operations > OPERATIONS_MAX)
      throw new Rejection(node, `write at most ${OPERATIONS_MAX} operators and calls`);
    if (kind === "callExpr") return this.#call(node, value);
    if (kind === "listExpr") return `list(${this.#commonType(value.elements)})`;
    if (kind === "structExpr" && value.messageName === "") {
      const keys = value.entries.map(({ keyKind }) => keyKind.value as Expr);
      const values = value.entries.map((entry) => entry.value as Expr);
      return `map(${this.#commonType(keys)}, ${this.#commonType(values)})`;
    }
    const reason =
      kind === "comprehensionExpr"
        ? "macros that loop are not supported, as in Envoy's filters: write `in` or `||`"
        : "only attributes have fields";
    throw new Rejection(node, reason);
  }

  /** `dyn` if there are no nodes. */
  #commonType(nodes: readonly Expr[]): string {
    const types = nodes.map((node) => this.#typeOf(node));
    for (const [i, node] of nodes.entries()) expectType(node, types[i], types[0]);
    return types[0] ?? "dyn";
  }

  #call(node: Expr, call: Call): string {
    const { function: name, target, args } = call;
    if (name === "duration" && target === undefined && args.length === 1)
      return duration(node, call);
    if (name === "matches") this.#pattern(node, call);
    if (name === "_?_:_") {
      expectType(node, this.#commonType(args.slice(0, 1)), "bool");
      return this.#commonType(args.slice(1));
    }
    const operands = call.target === undefined ? args : [call.target, ...args];
    return applied(
      node,
      call,
      operands,
      operands.map((operand) => this.#typeOf(operand)),
    );
  }

  /** CEL searches the value, but our matcher takes a whole value. */
  #pattern(node: Expr, call: Call): void {
    if (call.args.length === 2) call.target ??= call.args.shift();
    const [argument = node] = call.args;
    const written = literalIn(argument);
    if (written === undefined) throw new Rejection(argument, "write the regex as text in quotes");
    const pattern = `(?s:.*)(?:${written})(?s:.*)`;
    const reason = (written === "" ? undefined : regexReason(written)) ?? regexReason(pattern);
    if (reason !== undefined) throw new Rejection(argument, `the regex ${reason}`);
    this.#patterns.push(pattern);
    setConstant(argument, { case: "stringValue", value: pattern });
  }
}

/** The attribute that the node reads, or whose presence it tests. Undefined for other nodes. */
function attributeIn(node: Expr): Attribute | undefined {
  const { case: kind, value } = node.exprKind;
  const isIn = kind === "callExpr" && value.function === "@in";
  const path = isIn ? headerPathOf(value) : pathOf(node);
  if (path === undefined) return undefined;
  const found =
    attributeAt(path) ?? err(`${path.join(".")} is not supported; known are ${ATTRIBUTE_NAMES}`);
  if (!found.ok) throw new Rejection(rootOf(node), found.error);
  const { read } = found.value;
  const isTest = isIn || (kind === "selectExpr" && value.testOnly);
  return isTest ? { type: "bool", read: (call) => read(call) !== undefined } : found.value;
}

/** The names in `a.b['c']`. */
function pathOf({ exprKind: { case: kind, value } }: Expr): readonly string[] | undefined {
  if (kind === "identExpr") return [value.name];
  if (kind === "selectExpr") return below(value.operand, value.field);
  if (kind !== "callExpr" || value.function !== "_[_]") return undefined;
  return below(value.args[0], literalIn(value.args[1]));
}

/** The names in `'c' in a.b`, if that is a map of headers. */
function headerPathOf({ args: [key, map] }: Call): readonly string[] | undefined {
  const path = below(map, literalIn(key));
  return path !== undefined && isHeaderMap(path.slice(0, -1)) ? path : undefined;
}

function below(parent: Expr | undefined, name: string | undefined): readonly string[] | undefined {
  const path = parent && pathOf(parent);
  return path === undefined || name === undefined ? undefined : [...path, name];
}

const rootOf = (node: Expr): Expr =>
  node.exprKind.case === "selectExpr" ? rootOf(node.exprKind.value.operand as Expr) : node;

function literalIn(node: Expr | undefined): string | undefined {
  const constant = node?.exprKind.case === "constExpr" ? node.exprKind.value : undefined;
  return constant?.constantKind.case === "stringValue" ? constant.constantKind.value : undefined;
}

type Constant = Extract<Expr["exprKind"], { case: "constExpr" }>["value"]["constantKind"];

function setConstant(node: Expr, constantKind: Constant): void {
  node.exprKind = { case: "constExpr", value: { $typeName: "cel.expr.Constant", constantKind } };
}

/** A number is much cheaper than the library's durations, which are protobuf messages. */
function duration(node: Expr, { args: [argument] }: Call): string {
  const ms = parseDuration(literalIn(argument) ?? "");
  if (!ms.ok) throw new Rejection(argument ?? node, `the duration ${ms.error}`);
  setConstant(node, { case: "doubleValue", value: ms.value });
  return "duration";
}

/** The type of an operator's or a function's result. */
function applied(
  node: Expr,
  call: Call,
  operands: readonly Expr[],
  types: readonly string[],
): string {
  const { function: name } = call;
  const [left = "", right = ""] = types;
  const last = operands.at(-1) ?? node;
  if (name === "_[_]") return entryOf(node, left, right);
  if (name === "_&&_" || name === "_||_")
    for (const [i, operand] of operands.entries()) expectType(operand, types[i], "bool");
  else if (name === "@in") expectComparable(last, partsOf(last, right)[0], left);
  else if (name === "_==_" || name === "_!=_") expectComparable(last, right, left);
  else if (ORDERS.includes(name) && types.includes("duration")) expectType(last, right, left);
  else return resultOf(node, call, types);
  return "bool";
}

/** The result of the library's overload for these types. */
function resultOf(node: Expr, { function: name, target }: Call, types: readonly string[]): string {
  const isOperator = name.includes("_");
  if (!isOperator && !METHODS.includes(name) && !CONVERSIONS.includes(name)) {
    const known = [...METHODS, ...CONVERSIONS, "duration", "has"].join(", ");
    throw new Rejection(node, `${name}() is not supported; known are ${known}`);
  }
  standard ??= celEnv();
  const given = types.map((type) => type.replace(/\(.*/, "")).join(", ");
  for (const overload of standard.funcs.find(name) ?? []) {
    const taken = [overload.target ?? [], overload.arguments].flat().map((type) => type.name);
    if (taken.join(", ") !== given || (overload.target === undefined) !== (target === undefined))
      continue;
    if (PRINTABLE.includes(overload.result.name)) return overload.result.name;
  }
  const title = isOperator ? `\`${name.replaceAll("_", "")}\`` : `${name}()`;
  throw new Rejection(node, `${title} does not take (${given})`);
}

/** The types of a list's items, or of a map's keys and values. */
function partsOf(node: Expr, type: string): readonly [key: string, value: string] {
  const [, item, key = item, value = item] = /^(?:list\((.*)|map\((\w+), (.*))\)$/.exec(type) ?? [];
  if (key === undefined || value === undefined)
    throw new Rejection(node, `expected a list or a map, not ${type}`);
  return [key, value];
}

function entryOf(node: Expr, container: string, index: string): string {
  const [key, value] = partsOf(node, container);
  expectType(node, index, container.startsWith("list") ? "int" : key);
  return value;
}

/** CEL would compare any two values, but values of different types are never equal. */
function expectComparable(node: Expr, type: string, other: string): void {
  if (type !== "dyn" && !(NUMBERS.includes(type) && NUMBERS.includes(other)))
    expectType(node, type, other);
}

function expectType(node: Expr, type: string | undefined, expected: string | undefined): void {
  if (type === expected) return;
  const hint = expected === "duration" ? ", such as duration('500ms')" : "";
  throw new Rejection(node, `expected ${expected}${hint}, not ${type}`);
}
