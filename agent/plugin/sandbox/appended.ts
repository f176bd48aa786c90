// The types and functions that the rewriter appends to a module, and the code that calls them.
import { FUNCTION_TYPE, I32, I32_TO_I32, leb } from "./binary.ts";
import { EMPTY_BLOCK, MEMORY_OP, OP } from "./opcodes.ts";

/** The first free index of each index space. Appended items renumber nothing. */
export interface Appended {
  readonly type: number;
  readonly function: number;
  readonly table: number;
  readonly global: number;
}

/** Positions in the appended table. Each maps an i32 to an i32. If `refuel` returns 0, `suspend` follows. */
export const HOST_FUNCTIONS = { refuel: 0, grow: 1, suspend: 2 } as const;
/** Positions in appendedFunctions(). `init` and `table` precede their instruction; the others replace it. */
export const APPENDED = {
  refuel: 0,
  grow: 1,
  init: 2,
  table: 3,
  fill: 4,
  copy: 5,
  drainFuel: 6,
} as const;

export const APPENDED_TYPES = [
  I32_TO_I32,
  [FUNCTION_TYPE, 0, 0],
  [FUNCTION_TYPE, 3, I32, I32, I32, 0],
];

export const call = (appended: Appended, name: keyof typeof APPENDED): number[] => [
  OP.call,
  ...leb(appended.function + APPENDED[name]),
];

/** `fuel -= amount; if (fuel < 0) refuel()` */
export function check(appended: Appended, amount: readonly number[]): number[] {
  const fuel = leb(appended.global);
  // biome-ignore format: one statement on each line
  return [
    OP.globalGet, ...fuel, ...amount, OP.i32Sub, OP.globalSet, ...fuel,
    OP.globalGet, ...fuel, OP.i32Const, 0, OP.i32LtS,
    OP.if, EMPTY_BLOCK, ...call(appended, "refuel"), OP.end,
  ];
}

export function appendedFunctions(appended: Appended): { type: number; code: number[] }[] {
  const { type, table, global } = appended;
  const host = (index: number) => [
    OP.i32Const,
    index,
    OP.callIndirect,
    ...leb(type),
    ...leb(table),
  ];
  const argument = [OP.localGet, 0];
  const fuel = leb(global);
  // biome-ignore format: one statement on each line
  const refuel = [
    OP.globalGet, ...fuel, ...host(HOST_FUNCTIONS.refuel), OP.globalSet, ...fuel,
    OP.globalGet, ...fuel, OP.i32Eqz,
    OP.if, EMPTY_BLOCK, OP.i32Const, 0, ...host(HOST_FUNCTIONS.suspend), OP.drop, OP.end,
  ];
  return [
    { type: type + 1, code: refuel },
    { type, code: [...argument, ...host(HOST_FUNCTIONS.grow)] },
    { type, code: [...check(appended, [...argument, OP.i32Const, 2, OP.i32ShrU]), ...argument] },
    // A length that overflows here is out of bounds, so the operation traps.
    { type, code: [...check(appended, [...argument, OP.i32Const, 5, OP.i32Shl]), ...argument] },
    { type: type + 2, code: inChunks(appended, "fill") },
    { type: type + 2, code: inChunks(appended, "copy") },
    { type: type + 1, code: [OP.i32Const, 0, OP.globalSet, ...fuel] },
  ];
}

const CHUNK_BYTES = 256 * 1_024;

/** Splits a bulk operation. One fill of 64 MiB of new pages took 75 ms, with no check of the deadline. */
function inChunks(appended: Appended, kind: "fill" | "copy"): number[] {
  const [to, from, length] = [0, 1, 2];
  const get = (local: number) => [OP.localGet, local];
  const chunk = [OP.i32Const, ...leb(CHUNK_BYTES)];
  const step = (local: number, operator: number) => [
    ...get(local),
    ...chunk,
    operator,
    OP.localSet,
    local,
  ];
  const endOf = (local: number) => [...get(local), ...get(length), OP.i32Add];
  const memories = kind === "copy" ? [0, 0] : [0];
  const run = [...call(appended, "init"), OP.miscPrefix, MEMORY_OP[kind], ...memories];
  const first = [...get(to), ...get(from), ...chunk, ...run, ...step(to, OP.i32Add)];
  // biome-ignore format: one statement on each line
  const copy = [
    ...get(to), ...get(from), OP.i32GtU, OP.if, EMPTY_BLOCK, // the ranges may overlap
    ...endOf(to), ...endOf(from), ...chunk, ...run,
    OP.else, ...first, ...step(from, OP.i32Add), OP.end,
  ];
  // biome-ignore format: one statement on each line
  return [
    OP.loop, EMPTY_BLOCK, ...get(length), ...chunk, OP.i32GtU, OP.if, EMPTY_BLOCK,
    ...step(length, OP.i32Sub),
    ...(kind === "copy" ? copy : first),
    OP.br, 1, OP.end, OP.end,
    ...get(to), ...get(from), ...get(length), ...run,
  ];
}
