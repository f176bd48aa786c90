// The instructions that plug-ins may use: WebAssembly 2.0 and tail calls. Exception handling is
// rejected because it could catch the host's traps, atomics because they can block, and garbage
// collection because it allocates outside linear memory.
import { type Reader, unsupported } from "./binary.ts";

export const OP = {
  block: 0x02,
  loop: 0x03,
  if: 0x04,
  else: 0x05,
  end: 0x0b,
  br: 0x0c,
  brIf: 0x0d,
  brTable: 0x0e,
  call: 0x10,
  callIndirect: 0x11,
  returnCall: 0x12,
  returnCallIndirect: 0x13,
  drop: 0x1a,
  typedSelect: 0x1c,
  localGet: 0x20,
  localSet: 0x21,
  globalGet: 0x23,
  globalSet: 0x24,
  tableGet: 0x25,
  tableSet: 0x26,
  memoryGrow: 0x40,
  i32Const: 0x41,
  f32Const: 0x43,
  f64Const: 0x44,
  i32Eqz: 0x45,
  i32LtS: 0x48,
  i32GtU: 0x4b,
  i32Add: 0x6a,
  i32Sub: 0x6b,
  i32Shl: 0x74,
  i32ShrU: 0x76,
  refNull: 0xd0,
  refFunc: 0xd2,
  miscPrefix: 0xfc,
  simdPrefix: 0xfd,
} as const;

/** After OP.miscPrefix. */
export const MEMORY_OP = { init: 8, copy: 10, fill: 11 } as const;

export const EMPTY_BLOCK = 0x40;

/** The count of LEB128 immediates of each plain instruction. -1 for all other opcodes. */
const NUMBERS = new Int8Array(256)
  .fill(-1)
  .fill(0, 0x00, 0x02) // unreachable, nop
  .fill(0, 0x0f, 0x10) // return
  .fill(0, 0x1a, 0x1c) // drop, select
  .fill(1, 0x20, 0x27) // locals, globals, table.get, table.set
  .fill(1, 0x3f, 0x43) // memory.size, memory.grow, integer constants
  .fill(0, 0x45, 0xc5) // arithmetic
  .fill(0, 0xd1, 0xd2) // ref.is_null
  .with(OP.refFunc, 1)
  .with(OP.call, 1)
  .with(OP.returnCall, 1)
  .with(OP.callIndirect, 2)
  .with(OP.returnCallIndirect, 2);

/** Skips the immediates of any instruction but blocks, branches and those of OP.miscPrefix. */
export function skipImmediates(opcode: number, code: Reader): void {
  const count = NUMBERS[opcode] as number;
  if (count >= 0) for (let i = 0; i < count; i++) code.number();
  else if (opcode >= 0x28 && opcode <= 0x3e) skipMemoryArgument(code);
  else if (opcode === OP.f32Const) code.at += 4;
  else if (opcode === OP.f64Const) code.at += 8;
  else if (opcode === OP.typedSelect) code.valueTypes();
  else if (opcode === OP.refNull) code.valueType();
  else if (opcode === OP.simdPrefix) skipSimd(code);
  else throw unsupported(`${featureOf(opcode)} (opcode 0x${opcode.toString(16)})`);
}

export function skipBlockType(code: Reader): void {
  const first = code.bytes[code.at] as number;
  if (first > EMPTY_BLOCK && first < 0x80) code.valueType();
  else code.number();
}

/** By sub-opcode: eight conversions, then memory.init to table.fill. */
const MISC_NUMBERS = [0, 0, 0, 0, 0, 0, 0, 0, 2, 1, 2, 1, 2, 1, 2, 1, 1, 1];

/** Skips an instruction after OP.miscPrefix. Returns the kind of a bulk operation. */
export function skipMisc(code: Reader): "init" | "copy" | "fill" | "table" | undefined {
  const opcode = code.number();
  const count = MISC_NUMBERS[opcode];
  if (count === undefined) throw unsupported(`an unknown instruction (opcode 0xfc ${opcode})`);
  for (let i = 0; i < count; i++) code.number();
  if (opcode === MEMORY_OP.init) return "init";
  if (opcode === MEMORY_OP.copy) return "copy";
  if (opcode === MEMORY_OP.fill) return "fill";
  return opcode === 12 || opcode === 14 || opcode === 17 ? "table" : undefined;
}

function skipMemoryArgument(code: Reader): void {
  if (code.number() >= 0x40) throw unsupported("multiple memories");
  code.number();
}

function skipSimd(code: Reader): void {
  const opcode = code.number();
  if (opcode > 0xff) throw unsupported("relaxed SIMD");
  if (opcode <= 11 || (opcode >= 84 && opcode <= 93)) skipMemoryArgument(code);
  if (opcode === 12 || opcode === 13) code.at += 16; // v128.const, i8x16.shuffle
  if ((opcode >= 21 && opcode <= 34) || (opcode >= 84 && opcode <= 91)) code.at++; // a lane
}

function featureOf(opcode: number): string {
  if ([0x06, 0x07, 0x08, 0x09, 0x0a, 0x18, 0x19, 0x1f].includes(opcode))
    return "exception handling";
  if ([0x14, 0x15, 0xd3, 0xd4, 0xd5, 0xd6].includes(opcode)) return "typed references";
  if (opcode === 0xfb) return "garbage collection";
  return opcode === 0xfe ? "atomics" : "an unknown instruction";
}
