// Appends to the executable the list of its parts that no agent runs, and that an agent therefore
// does not lock in memory (docs/design/threads.md). For our own modules the list follows from the
// imports. For Bun's machine code it is recorded, because Bun has no symbols.
import { appendFileSync, readFileSync } from "node:fs";
import { basename } from "node:path";
import { type FileRange, formatUnusedPages, PAGE_BYTES } from "#agent/os/sys/unused-pages.ts";

/** The recorded ranges for each build of Bun. `npm run record:pages` writes it. */
export const RUNTIME_PAGES_FILE = new URL("./runtime-pages.json", import.meta.url);

/** The `outputs` of the bundler's metafile. */
export type Chunks = Readonly<Record<string, Chunk>>;
interface Chunk {
  readonly entryPoint?: string;
  readonly imports: readonly { readonly path: string; readonly kind: string }[];
}

export interface AgentEntries {
  /** The executable's entry point, whose dynamic imports are the other commands. */
  readonly main: string;
  /** The modules that an agent loads, with all that they import at any time. */
  readonly roots: readonly string[];
}

/** An unknown runtime has no unused pages, so an agent locks all of it. */
export function appendUnusedPages(path: string, chunks: Chunks, entries: AgentEntries): void {
  const executable = readFileSync(path);
  const recorded = JSON.parse(readFileSync(RUNTIME_PAGES_FILE, "utf8")) as Record<
    string,
    FileRange[]
  >;
  const unused = unusedChunks(chunks, entries);
  const modules = embeddedModules(executable);
  const missing = [...unused].find((name) => !modules.has(name));
  if (missing !== undefined) throw new Error(`${path} does not embed ${missing} as expected`);
  const ofModules = wholePages([...unused].flatMap((name) => modules.get(name) ?? []));
  const ofRuntime = recorded[runtimeOf(executable)] ?? [];
  appendFileSync(path, formatUnusedPages([...ofRuntime, ...ofModules]));
}

/** Returns base names, which a hash makes unique. */
export function unusedChunks(chunks: Chunks, { main, roots }: AgentEntries): Set<string> {
  const pathOf = (entry: string): string => {
    const path = Object.keys(chunks).find((path) => chunks[path]?.entryPoint === `${entry}.ts`);
    if (path === undefined) throw new Error(`the bundle has no chunk for ${entry}.ts`);
    return path;
  };
  const mainPath = pathOf(main);
  const used = new Set([mainPath, ...roots.map(pathOf)]);
  for (const path of used) {
    const chunk = chunks[path];
    if (chunk === undefined) throw new Error(`the bundle imports an unknown chunk ${path}`);
    for (const { path: imported, kind } of chunk.imports)
      if (path !== mainPath || kind === "import-statement") used.add(imported);
  }
  const unused = Object.keys(chunks).filter((path) => !used.has(path));
  return new Set(unused.map((path) => basename(path)));
}

const TRAILER = "\n---- Bun! ----\n";
const HEADER_BYTES = 32;
const MODULE_BYTES = 52;
/** Positions of an offset and a length in a module's record. */
const MODULE = { name: 0, source: 8, bytecode: 24 };

/** The source and bytecode of each base name. The format is that of Bun's StandaloneModuleGraph. */
function embeddedModules(executable: Buffer): Map<string, FileRange[]> {
  const header = executable.lastIndexOf(TRAILER) - HEADER_BYTES;
  const base = header - executable.readUInt32LE(header);
  const rangeAt = (at: number): FileRange => {
    const from = base + executable.readUInt32LE(at);
    return [from, from + executable.readUInt32LE(at + 4)];
  };
  const modules = new Map<string, FileRange[]>();
  const [first, end] = rangeAt(header + 8);
  for (let at = first; at < end; at += MODULE_BYTES) {
    const name = basename(executable.toString("latin1", ...rangeAt(at + MODULE.name)));
    modules.set(name, [rangeAt(at + MODULE.source), rangeAt(at + MODULE.bytecode)]);
  }
  return modules;
}

/** Bun aligns each module's bytecode to 128 bytes. No module fits into a shorter gap. */
const PADDING_BYTES = 128;

/** Joins neighbours, and returns the pages that lie completely inside. */
export function wholePages(ranges: readonly FileRange[]): FileRange[] {
  const joined: [number, number][] = [];
  for (const [from, to] of ranges.toSorted(([a], [b]) => a - b)) {
    const last = joined.at(-1);
    if (last !== undefined && from - last[1] < PADDING_BYTES) last[1] = to;
    else joined.push([from, to]);
  }
  const round = (offset: number, how: (pages: number) => number): number =>
    how(offset / PAGE_BYTES) * PAGE_BYTES;
  return joined
    .map(([from, to]): FileRange => [round(from, Math.ceil), round(to, Math.floor)])
    .filter(([from, to]) => from < to);
}

/** The header of the ELF note NT_GNU_BUILD_ID with a SHA-1 (elf(5)). */
const BUILD_ID_NOTE = "\x04\0\0\0\x14\0\0\0\x03\0\0\0GNU\0";

/** Bun's version, and its build ID, which differs for each architecture. */
export function runtimeOf(executable: Buffer): string {
  const at = executable.subarray(0, PAGE_BYTES).indexOf(BUILD_ID_NOTE, 0, "latin1");
  const from = at + BUILD_ID_NOTE.length;
  return `${Bun.version} ${at < 0 ? "" : executable.toString("hex", from, from + 20)}`;
}
