// Modules of one function that connect the host to a plug-in. JavaScript Promise Integration (JSPI)
// suspends only WebAssembly frames, so these cannot be JavaScript.
// https://github.com/WebAssembly/js-promise-integration
import {
  encodeName,
  FUNCREF,
  FUNCTION_TYPE,
  I32,
  KIND,
  PREAMBLE,
  SECTION,
  sized,
} from "./binary.ts";
import { EMPTY_BLOCK, OP } from "./opcodes.ts";
import { Trap } from "./trap.ts";

export type GuestFunction = (...args: number[]) => number;
export type Entry = (...args: number[]) => Promise<void>;

/** The result of a function that has none, or that the module does not export. */
export const NO_RESULT = -1;
const NO_RESULT_LEB = 0x7f;
const PARAMETERS_MAX = 5;
const TRY_TABLE = 0x1f;
const TAG_KIND = 4;

/** TypeScript's library lacks these. */
const engine = WebAssembly as unknown as {
  promising(exported: GuestFunction): Entry;
  Suspending: new (wait: () => Promise<number>) => object;
  Tag: new (type: { parameters: [] }) => object;
  Exception: new (tag: object, payload: []) => unknown;
};
const LONG_JUMP = new engine.Tag({ parameters: [] });

/** The only exception that catching() catches, so that Lua's pcall() catches no trap. */
export const longJump = (): unknown => new engine.Exception(LONG_JUMP, []);

/** A table accepts only a module's functions. `host` maps an i32 to an i32. */
export const tableElement = (host: object): GuestFunction =>
  adapter(signature(1, 1), [[host, signature(1, 1)]], forward(1));

/** A table element that suspends its caller until the promise resolves. */
export const suspendingElement = (wait: () => Promise<number>): GuestFunction =>
  tableElement(new engine.Suspending(wait));

/**
 * Makes an export suspendable. `returned` receives its result at once, so a call that was not
 * suspended needs no promise. A trap rejects the promise.
 */
export function entryTo(exported: GuestFunction, returned: (result: number) => void): Entry {
  const count = Math.min(exported.length, PARAMETERS_MAX);
  // Only a failed link reveals the type of a function's result.
  for (const results of [1, 0]) {
    const imports: Import[] = [
      [exported, signature(count, results)],
      [returned, signature(1, 0)],
    ];
    const code = [
      ...forward(count),
      ...(results === 0 ? [OP.i32Const, NO_RESULT_LEB] : []),
      OP.call,
      1,
    ];
    try {
      return engine.promising(adapter(signature(PARAMETERS_MAX, 0), imports, code));
    } catch (error) {
      if (!(error instanceof WebAssembly.LinkError)) throw error;
    }
  }
  throw new Trap("trap", "a callback of the module has another type than proxy-wasm defines");
}

/** Returns a function of three parameters that calls the table's first element, up to a longJump(). */
export function catching(table: WebAssembly.Table): GuestFunction {
  // biome-ignore format: one statement on each line
  const code = [
    TRY_TABLE, EMPTY_BLOCK, 1, 0, 0, 0, // one clause: tag 0 leaves the function
    ...parameters(3), OP.i32Const, 0, OP.callIndirect, 0, 0,
    OP.end,
  ];
  return adapter(
    signature(3, 0),
    [
      [LONG_JUMP, signature(0, 0)],
      [table, signature(0, 0)],
    ],
    code,
  );
}

type Import = readonly [value: object, type: readonly number[]];

const i32s = (count: number): number[] => sized(new Array(count).fill(I32));
const signature = (count: number, results: number) => [
  FUNCTION_TYPE,
  ...i32s(count),
  ...i32s(results),
];
const parameters = (count: number): number[] =>
  Array.from({ length: count }, (_, index) => [OP.localGet, index]).flat();
const forward = (count: number): number[] => [...parameters(count), OP.call, 0];
const section = (id: number, items: readonly (readonly number[])[]) => [
  id,
  ...sized([items.length, ...items.flat()]),
];

/** By their bytes. PARAMETERS_MAX bounds the variants. */
const modules = new Map<string, WebAssembly.Module>();

function adapter(
  type: readonly number[],
  imports: readonly Import[],
  code: readonly number[],
): GuestFunction {
  const descriptions = imports.map(([value], index) => {
    if (value instanceof WebAssembly.Table) return [KIND.table, FUNCREF, 0, 1];
    return value === LONG_JUMP ? [TAG_KIND, 0, index + 1] : [KIND.function, index + 1];
  });
  const functions = descriptions.filter(([kind]) => kind === KIND.function).length;
  const bytes = [
    ...PREAMBLE,
    ...section(SECTION.type, [type, ...imports.map(([, imported]) => imported)]),
    ...section(
      SECTION.import,
      descriptions.map((description, index) => [
        ...encodeName("host"),
        ...encodeName(`i${index}`),
        ...description,
      ]),
    ),
    ...section(SECTION.function, [[0]]),
    ...section(SECTION.export, [[...encodeName("run"), KIND.function, functions]]),
    ...section(SECTION.code, [sized([0, ...code, OP.end])]),
  ];
  const module = modules.getOrInsertComputed(
    bytes.join(),
    () => new WebAssembly.Module(Uint8Array.from(bytes)),
  );
  const host = Object.fromEntries(
    imports.map(([value], index) => [`i${index}`, value as GuestFunction]),
  );
  return new WebAssembly.Instance(module, { host }).exports["run"] as GuestFunction;
}
