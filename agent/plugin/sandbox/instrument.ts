// Rewrites a module so that the host controls its CPU time and memory (ADR 115). The engine must
// have validated the original: valid code cannot address the global, table and functions appended here.

import {
  APPENDED,
  APPENDED_TYPES,
  type Appended,
  appendedFunctions,
  HOST_FUNCTIONS,
} from "./appended.ts";
import {
  encodeName,
  FUNCREF,
  FUNCTION_TYPE,
  I32,
  KIND,
  leb,
  PREAMBLE,
  Reader,
  SECTION,
  sized,
  UnsupportedModule,
  unsupported,
  Writer,
} from "./binary.ts";
import { FunctionRewriter } from "./fuel.ts";
import { OP } from "./opcodes.ts";

export const PAGE_BYTES = 65_536;
/** The start function becomes an export, because it must run after the host has filled its table. */
export const EXPORTS = {
  table: "ironmesh.table",
  memory: "ironmesh.memory",
  start: "ironmesh.start",
  drainFuel: "ironmesh.drain_fuel",
};

/** Bounds the work of instantiation, which no fuel check can interrupt. */
const ITEMS_MAX = 100_000;
const LINKS_MAX = 2_000;
const ELEMENT_SECTION_BYTES_MAX = 1_000_000;
/** An estimate of the engine's memory for a table element, a global or a segment. */
const ITEM_BYTES = 64;
const SLICE_BYTES = 16_384;
const TAG_SECTION = 13;

export interface Instrumented {
  readonly bytes: Uint8Array<ArrayBuffer>;
  /** The memory of a new instance. */
  readonly initialBytes: number;
}

type Sections = Map<number, Uint8Array>;

/** Yields after each slice of work. Throws UnsupportedModule. Drops custom sections. */
export function* instrument(original: Uint8Array): Generator<void, Instrumented> {
  const sections = yield* readSections(original);
  checkCounts(sections);
  yield* checkTypes(open(sections, SECTION.type));
  const appended: Appended = {
    type: countOf(sections, SECTION.type),
    function: countImports(open(sections, SECTION.import)) + countOf(sections, SECTION.function),
    table: countOf(sections, SECTION.table),
    global: countOf(sections, SECTION.global),
  };
  const items = fixTableSizes(sections) + appended.global + countOf(sections, SECTION.data);
  const initialBytes =
    initialPages(open(sections, SECTION.memory)) * PAGE_BYTES + items * ITEM_BYTES;
  const additions = additionsOf(sections, appended);
  sections.delete(SECTION.start);

  const out = new Writer(original.length * 2);
  out.write(PREAMBLE);
  for (const id of Object.values(SECTION)) {
    const added = additions[id] ?? [];
    if (added.length === 0 && !sections.has(id)) continue;
    const section = open(sections, id);
    out.write([id]);
    const start = out.beginSized();
    out.write(leb(section.number() + added.length));
    if (id === SECTION.code) yield* rewriteCode(section, out, appended);
    else out.write(section.rest());
    out.write(added.flat());
    out.endSized(start);
  }
  return { bytes: out.finish(), initialBytes };
}

const open = (sections: Sections, id: number) => new Reader(sections.get(id) ?? Uint8Array.of(0));
const countOf = (sections: Sections, id: number): number => open(sections, id).number();

function* readSections(bytes: Uint8Array): Generator<void, Sections> {
  const known: readonly number[] = Object.values(SECTION);
  const sections: Sections = new Map();
  const module = new Reader(bytes.subarray(PREAMBLE.length));
  for (let count = 1; !module.isAtEnd; count++) {
    const id = module.byte();
    if (id !== 0 && !known.includes(id))
      throw unsupported(id === TAG_SECTION ? "exception handling" : `the unknown section ${id}`);
    sections.set(id, module.sized());
    if (count % SLICE_BYTES === 0) yield;
  }
  return sections;
}

function checkAtMost(count: number, limit: number, what: string): void {
  if (count > limit)
    throw new UnsupportedModule(`the module has ${count} ${what}; the limit is ${limit}`);
}

function checkCounts(sections: Sections): void {
  for (const name of ["import", "export", "table"] as const)
    checkAtMost(countOf(sections, SECTION[name]), LINKS_MAX, `${name}s`);
  for (const name of ["type", "function", "global", "element", "data"] as const)
    checkAtMost(countOf(sections, SECTION[name]), ITEMS_MAX, `${name} entries`);
  const { bytes } = open(sections, SECTION.element);
  checkAtMost(bytes.length, ELEMENT_SECTION_BYTES_MAX, "bytes of element segments");
}

function* checkTypes(types: Reader): Generator<void, void> {
  for (let count = types.number(); count > 0; count--) {
    if (types.byte() !== FUNCTION_TYPE) throw unsupported("garbage collection");
    types.valueTypes();
    types.valueTypes();
    if (count % 256 === 0) yield;
  }
}

function countImports(imports: Reader): number {
  const count = imports.number();
  for (let i = 0; i < count; i++) {
    imports.sized();
    imports.sized();
    if (imports.byte() !== KIND.function) throw unsupported("an import that is not a function");
    imports.number();
  }
  return count;
}

function readMinimum(limits: Reader): number {
  const flags = limits.byte();
  if (flags > 1) throw unsupported("shared memory or 64-bit addresses");
  const minimum = limits.number();
  if (flags === 1) limits.number();
  return minimum;
}

function initialPages(memories: Reader): number {
  if (memories.number() !== 1)
    throw new UnsupportedModule("the module must define exactly one memory");
  return readMinimum(memories);
}

const fixedTable = (type: number, size: number): number[] => [type, 1, ...leb(size), ...leb(size)];

/** Sets each table's maximum to its initial size. Returns the sum of the sizes. */
function fixTableSizes(sections: Sections): number {
  const tables = open(sections, SECTION.table);
  const fixed = leb(tables.number());
  let elements = 0;
  while (!tables.isAtEnd) {
    const type = tables.valueType();
    const size = readMinimum(tables);
    elements += size;
    fixed.push(...fixedTable(type, size));
  }
  checkAtMost(elements, ITEMS_MAX, "table elements");
  sections.set(SECTION.table, Uint8Array.from(fixed));
  return elements;
}

/** The entries to append, by section id. */
function additionsOf(sections: Sections, appended: Appended): Record<number, number[][]> {
  const functions = appendedFunctions(appended);
  const start = sections.get(SECTION.start);
  return {
    [SECTION.type]: APPENDED_TYPES,
    [SECTION.function]: functions.map(({ type }) => leb(type)),
    [SECTION.table]: [fixedTable(FUNCREF, Object.keys(HOST_FUNCTIONS).length)],
    [SECTION.global]: [[I32, 1, OP.i32Const, 0, OP.end]],
    [SECTION.export]: [
      [...encodeName(EXPORTS.table), KIND.table, ...leb(appended.table)],
      [...encodeName(EXPORTS.memory), KIND.memory, 0],
      [
        ...encodeName(EXPORTS.drainFuel),
        KIND.function,
        ...leb(appended.function + APPENDED.drainFuel),
      ],
      ...(start === undefined ? [] : [[...encodeName(EXPORTS.start), KIND.function, ...start]]),
    ],
    [SECTION.code]: functions.map(({ code }) => sized([0, ...code, OP.end])),
  };
}

function* rewriteCode(code: Reader, out: Writer, appended: Appended): Generator<void, void> {
  let yieldedAt = 0;
  while (!code.isAtEnd) {
    const start = out.beginSized();
    const rewriter = new FunctionRewriter(code.sized(), out, appended);
    while (!rewriter.advance(SLICE_BYTES)) yield;
    out.endSized(start);
    if (code.at - yieldedAt < SLICE_BYTES) continue;
    yieldedAt = code.at;
    yield;
  }
}
