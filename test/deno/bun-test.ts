// A `bun:test` replacement for suites that run under Deno, substituted by import-map.json. It has
// test, describe, the hooks, and the matchers that those suites use. Anything else fails at import
// or throws, so no suite can pass without checking.
import { deepEqual, isSubset, StringMatcher } from "./equality.ts";

type Body = () => void | Promise<void>;
interface Case {
  readonly name: string;
  readonly run: Body;
  readonly timeoutMs: number | undefined;
  readonly scope: Scope;
}
interface Scope {
  readonly name: string;
  readonly parent: Scope | undefined;
  readonly beforeAll: Body[];
  readonly afterAll: Body[];
  readonly beforeEach: Body[];
  readonly afterEach: Body[];
  readonly cases: (Case | Scope)[];
}

const scopeOf = (name: string, parent?: Scope): Scope => ({
  name,
  parent,
  beforeAll: [],
  afterAll: [],
  beforeEach: [],
  afterEach: [],
  cases: [],
});
/** The current file's suite, until `takeSuite` returns it. */
let root = scopeOf("");
let scope = root;

export function takeSuite(): Scope {
  const suite = root;
  root = scopeOf("");
  scope = root;
  return suite;
}

export function test(name: string, run: Body, timeoutMs?: number): void {
  scope.cases.push({ name, run, timeoutMs, scope });
}
export function describe(name: string, define: () => void): void {
  const inner = scopeOf(name, scope);
  scope.cases.push(inner);
  scope = inner;
  define();
  scope = inner.parent ?? root;
}
describe.skipIf = (isSkipped: boolean) => (isSkipped ? () => {} : describe);
test.skipIf = (isSkipped: boolean) => (isSkipped ? () => {} : test);
/** Supports %s, %d and %p in the name. A row is a text, or arguments that begin with a text. */
test.each =
  (rows: readonly unknown[]) =>
  (name: string, run: (...row: unknown[]) => void | Promise<void>, timeoutMs?: number): void => {
    const cases = rows.map((row) => [row].flat());
    if (cases.length === 0 || cases.some(([label]) => typeof label !== "string"))
      throw new Error(`test.each of ${format(rows)}: needs rows that begin with a text`);
    if (/%(?![sdp])|\$/.test(name))
      throw new Error(`test.each names a test ${name}: only %s, %d and %p are filled in`);
    for (const row of cases) {
      let column = 0;
      const title = name.replace(/%[sdp]/g, () => String(row[column++]));
      test(title, () => run(...row), timeoutMs);
    }
  };
export const beforeAll = (run: Body): void => void scope.beforeAll.push(run);
export const afterAll = (run: Body): void => void scope.afterAll.push(run);
export const beforeEach = (run: Body): void => void scope.beforeEach.push(run);
export const afterEach = (run: Body): void => void scope.afterEach.push(run);

const TEST_TIMEOUT_MS = 180_000;

/**
 * Runs the cases of a suite that `isWanted` selects, in order, and reports each one. Returns how
 * many passed and failed.
 */
export async function runSuite(
  suite: Scope,
  report: (line: string) => void,
  isWanted: (name: string) => boolean,
): Promise<{ passed: number; failed: number }> {
  const count = { passed: 0, failed: 0 };
  for (const hook of suite.beforeAll) await hook();
  for (const one of suite.cases) {
    if ("cases" in one) {
      const inner = await runSuite(one, report, isWanted);
      count.passed += inner.passed;
      count.failed += inner.failed;
    } else if (isWanted(one.name)) {
      const failure = await failureOf(one);
      if (failure === undefined) count.passed++;
      else count.failed++;
      report(failure === undefined ? `(pass) ${one.name}` : `(fail) ${one.name}\n${failure}`);
    }
  }
  for (const hook of suite.afterAll) await hook();
  return count;
}

async function failureOf({ run, scope: own, timeoutMs }: Case): Promise<string | undefined> {
  const scopes: Scope[] = [];
  for (let at: Scope | undefined = own; at !== undefined; at = at.parent) scopes.unshift(at);
  let timer: ReturnType<typeof setTimeout> | undefined;
  const late = new Promise<never>((_, reject) => {
    timer = setTimeout(
      () => reject(new Error("it did not end in time")),
      timeoutMs ?? TEST_TIMEOUT_MS,
    );
  });
  try {
    for (const one of scopes) for (const hook of one.beforeEach) await hook();
    await Promise.race([run(), late]);
    for (const one of scopes) for (const hook of one.afterEach) await hook();
    return undefined;
  } catch (error) {
    return error instanceof Error ? (error.stack ?? error.message) : String(error);
  } finally {
    clearTimeout(timer);
  }
}

const format = (value: unknown): string =>
  typeof value === "bigint" ? `${value}n` : (JSON.stringify(value) ?? String(value));

/** Matchers by name. Each returns whether its comparison holds. */
type Matchers = { readonly [matcher: string]: (got: unknown, wanted: never) => boolean };
const MATCHERS = {
  toBe: (got: unknown, wanted: unknown) => Object.is(got, wanted),
  toEqual: (got: unknown, wanted: unknown) => deepEqual(got, wanted),
  toMatchObject: (got: unknown, wanted: unknown) => isSubset(got, wanted),
  toBeUndefined: (got: unknown) => got === undefined,
  toHaveLength: (got: unknown, wanted: number) => (got as { length: number }).length === wanted,
  toContain: (got: unknown, wanted: unknown) =>
    typeof got === "string"
      ? got.includes(String(wanted))
      : [...(got as unknown[])].includes(wanted),
  toStartWith: (got: unknown, wanted: string) => String(got).startsWith(wanted),
  toEndWith: (got: unknown, wanted: string) => String(got).endsWith(wanted),
  toBeDefined: (got: unknown) => got !== undefined,
  toBeGreaterThan: (got: unknown, wanted: number) => Number(got) > wanted,
  toBeGreaterThanOrEqual: (got: unknown, wanted: number) => Number(got) >= wanted,
  toBeLessThan: (got: unknown, wanted: number) => Number(got) < wanted,
  toBeLessThanOrEqual: (got: unknown, wanted: number) => Number(got) <= wanted,
  toMatch: (got: unknown, wanted: RegExp) => wanted.test(String(got)),
  toThrow: (got: unknown, wanted: Thrown) => throwsWith(got as () => unknown, wanted),
} satisfies Matchers;

type Thrown = string | undefined | (new (...args: never[]) => Error);

function throwsWith(run: () => unknown, wanted: Thrown): boolean {
  try {
    run();
  } catch (error) {
    if (typeof wanted === "function") return error instanceof wanted;
    return wanted === undefined || String(error).includes(wanted);
  }
  return false;
}

type Expectations = { readonly [matcher in keyof typeof MATCHERS]: (wanted?: unknown) => void };

export function expect(got: unknown): Expectations & { readonly not: Expectations } {
  const matchers = (isWanted: boolean): Expectations =>
    Object.fromEntries(
      Object.entries(MATCHERS).map(([name, holds]) => [
        name,
        (wanted?: unknown) => {
          if (holds(got, wanted as never) === isWanted) return;
          const not = isWanted ? "" : "not.";
          throw new Error(`expect(${format(got)}).${not}${name}(${format(wanted)}) does not hold`);
        },
      ]),
    ) as Expectations;
  return { ...matchers(true), not: matchers(false) };
}
expect.stringMatching = (pattern: RegExp): StringMatcher => new StringMatcher(pattern);
