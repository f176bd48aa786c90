// `npm run record:pages -- COMMAND...` records which pages of Bun's machine code the agents of a test
// run use, and writes the others to systemd/packages/runtime-pages.json. Run it as root, after each
// update of Bun. With `--check` it changes nothing, and fails if an agent used a listed page.
import { spawn } from "node:child_process";
import { closeSync, openSync, readdirSync, readFileSync, readlinkSync, readSync } from "node:fs";
import { codeOf } from "#agent/base/errors.ts";
import { fileMappings } from "#agent/os/sys/memory-lock.ts";
import { type FileRange, PAGE_BYTES, readUnusedPages } from "#agent/os/sys/unused-pages.ts";
import { RUNTIME_PAGES_FILE, runtimeOf } from "#systemd/packages/unused-pages.ts";

const EXECUTABLE = "dist/meshctl";
const SAMPLE_MS = 500;
/**
 * The linker keeps the code of a component together. A shorter gap between used pages may thus be a
 * rare path of a used component.
 */
const GAP_BYTES_MIN = 192 << 10;
/** Bit 63 of an entry of /proc/PID/pagemap. */
const isPresent = (entries: Buffer, page: number): boolean => (entries[page * 8 + 7] ?? 0) >= 0x80;

function runBun(...args: readonly string[]): void {
  if (!Bun.spawnSync([process.execPath, ...args], { stderr: "inherit" }).success)
    throw new Error(`bun ${args.join(" ")} failed`);
}
const build = (): void => runBun("build.ts");

/** Where the first writable segment begins (elf(5)). */
function endOfCode(executable: Buffer): number {
  for (let at = executable.readUInt32LE(32); ; at += executable.readUInt16LE(54))
    if (executable.readUInt32LE(at) === 1 && (executable.readUInt32LE(at + 4) & 2) !== 0)
      return executable.readUInt32LE(at + 8) & -PAGE_BYTES;
}

function isAgent(pid: string, size: number): boolean {
  const [, command, ...options] = readFileSync(`/proc/${pid}/cmdline`, "latin1").split("\0");
  const serves = !options.some((one) => /^(-h|--help|--check-config)$/.test(one));
  return command === "agent" && serves && Bun.file(`/proc/${pid}/exe`).size === size;
}

/** Adds the file offsets of the pages that the process has mapped of its executable. */
function sample(pid: string, used: Set<number>): void {
  const executable = readlinkSync(`/proc/${pid}/exe`);
  const mappings = fileMappings(readFileSync(`/proc/${pid}/maps`, "utf8"));
  const pagemap = openSync(`/proc/${pid}/pagemap`, "r");
  try {
    for (const { address, range } of mappings.filter(({ path }) => path === executable)) {
      const pages = (range[1] - range[0]) / PAGE_BYTES;
      const entries = Buffer.alloc(pages * 8);
      readSync(pagemap, entries, 0, entries.length, (address / PAGE_BYTES) * 8);
      for (let page = 0; page < pages; page++)
        if (isPresent(entries, page)) used.add(range[0] + page * PAGE_BYTES);
    }
  } finally {
    closeSync(pagemap);
  }
}

function sampleAgents(size: number, used: Set<number>): void {
  for (const pid of readdirSync("/proc").filter((name) => /^\d+$/.test(name)))
    try {
      if (isAgent(pid, size)) sample(pid, used);
    } catch (error) {
      if (!["ENOENT", "ESRCH"].includes(codeOf(error) ?? "")) throw error;
    }
}

async function pagesUsedDuring([program = "", ...args]: readonly string[]): Promise<number[]> {
  const { size } = Bun.file(EXECUTABLE);
  const used = new Set<number>();
  const child = spawn(program, args, { stdio: "inherit" });
  for (; child.exitCode === null && child.signalCode === null; await Bun.sleep(SAMPLE_MS))
    sampleAgents(size, used);
  if (used.size === 0) throw new Error(`the command started no agent from ${EXECUTABLE}`);
  await sampleRarePaths(used);
  return [...used].sort((a, b) => a - b);
}

async function sampleRarePaths(used: Set<number>): Promise<void> {
  const program = "dist/rare-paths";
  const options = ["--format=esm", "--no-compile-autoload-bunfig", "--no-compile-autoload-dotenv"];
  const source = "test/support/base/rare-paths.ts";
  runBun("build", "--compile", "--bytecode", ...options, `--outfile=${program}`, source);
  const child = Bun.spawn([program], { stdin: "pipe" });
  await child.stdout.getReader().read();
  sample(`${child.pid}`, used);
  child.stdin.end();
  await child.exited;
}

const gapsOf = (pages: readonly number[], end: number): FileRange[] =>
  pages
    .map((page, i): FileRange => [page + PAGE_BYTES, Math.min(pages[i + 1] ?? end, end)])
    .filter(([from, to]) => to - from >= GAP_BYTES_MIN);

async function record(command: readonly string[]): Promise<void> {
  const executable = readFileSync(process.execPath);
  const recorded = await Bun.file(RUNTIME_PAGES_FILE).json();
  const write = (ranges: FileRange[]) =>
    Bun.write(RUNTIME_PAGES_FILE, JSON.stringify({ ...recorded, [runtimeOf(executable)]: ranges }));
  // These agents lock none of the runtime, so they map only what they use.
  await write([[0, endOfCode(executable)]]);
  try {
    build();
    await write(gapsOf(await pagesUsedDuring(command), endOfCode(executable)));
  } catch (error) {
    await Bun.write(RUNTIME_PAGES_FILE, JSON.stringify(recorded));
    throw error;
  }
  build();
}

async function check(command: readonly string[]): Promise<void> {
  build();
  const unused = readUnusedPages(EXECUTABLE);
  const pages = await pagesUsedDuring(command);
  const missed = pages.filter((page) => unused.some(([from, to]) => from <= page && page < to));
  const end = endOfCode(readFileSync(EXECUTABLE));
  const ofRuntime = missed.filter((page) => page < end);
  if (ofRuntime.length > 0) throw new Error(`agents used unlocked pages at ${ofRuntime.join(" ")}`);
}

const args = process.argv.slice(2);
await (args[0] === "--check" ? check(args.slice(1)) : record(args));
