// npm run test:mutation -- [--area NAME] [--count PER_AREA] [--seed TEXT] [ID...]
//
// Stryker's instrumenter puts all mutants of an area behind switches, in a copy of the tree. For each
// mutant of a seeded sample, the test files that reach it run until one fails. Exits with 1 unless
// every mutant is killed or listed in equivalent.ts.
import { execFileSync, spawnSync } from "node:child_process";
import { hash } from "node:crypto";
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { parseArgs } from "node:util";
import { AREAS, type Area } from "./areas.ts";
import { EQUIVALENT } from "./equivalent.ts";

const ROOT = join(import.meta.dirname, "../..");
const RUN_TIMEOUT_MS = 120_000;
/** A slower failure may be a timeout on a busy machine. */
const PROMPT_FAILURE_MS = 2_500;

type Outcome = "killed" | "survived" | "timeout";
type Position = { readonly line: number; readonly column: number };
interface StrykerMutant {
  readonly id: string;
  readonly fileName: string;
  readonly replacement: string;
  /** Lines count from 0. */
  readonly location: { readonly start: Position; readonly end: Position };
}

const { values: options, positionals: ids } = parseArgs({
  allowPositionals: true,
  options: {
    area: { type: "string", multiple: true, default: Object.keys(AREAS) },
    count: { type: "string", default: "64" },
    seed: { type: "string", default: "1" },
  },
});
const paths = execFileSync("git", ["ls-files", "-co", "--exclude-standard", "*.*"], { cwd: ROOT })
  .toString()
  .trim()
  .split("\n");
const copy = mkdtempSync(join(tmpdir(), "ironmesh-mutation-"));
try {
  for (const path of paths) cpSync(join(ROOT, path), join(copy, path));
  symlinkSync(join(ROOT, "node_modules"), join(copy, "node_modules"));
  for (const name of options.area) {
    const area = AREAS[name];
    if (area === undefined) throw new Error(`--area must be one of ${Object.keys(AREAS)}`);
    console.log(name, JSON.stringify(testArea(area)));
  }
} finally {
  rmSync(copy, { recursive: true });
}

function testArea(area: Area) {
  const sources = new Map(
    expand(area.sources).map((path) => [path, readFileSync(join(copy, path), "utf8")]),
  );
  const all = instrument(sources.keys()).map((mutant) => describeMutant(mutant, sources));
  const rank = (id: string): string => hash("sha256", `${options.seed} ${id}`);
  const sample =
    ids.length > 0
      ? all.filter(({ id }) => ids.includes(id))
      : all
          .toSorted((a, b) => rank(a.id).localeCompare(rank(b.id)))
          .slice(0, Number(options.count));
  const tests = sample.length === 0 ? [] : expand(area.tests).map(measureCoverage);
  tests.sort((a, b) => a.durationMs - b.durationMs);
  const counts = { generated: all.length, killed: 0, equivalent: 0, survived: 0, timeout: 0 };
  for (const { id, number, text } of sample) {
    const related = tests.filter(({ reached }) => reached.has(number)).map(({ path }) => path);
    const outcome = id in EQUIVALENT ? "equivalent" : testMutant(number, related);
    counts[outcome]++;
    console.log(outcome, id, text);
  }
  if (counts.survived + counts.timeout > 0) process.exitCode = 1;
  for (const [path, content] of sources) writeFileSync(join(copy, path), content);
  return counts;
}

function expand(globs: readonly string[]): string[] {
  return globs.flatMap((glob) => {
    const found = paths.filter((path) => new Bun.Glob(glob).match(path));
    if (found.length === 0) throw new Error(`no file matches ${glob}: update areas.ts`);
    return found;
  });
}

function instrument(files: Iterable<string>): StrykerMutant[] {
  const script = join(ROOT, "test/mutation/stryker/instrument.mjs");
  return JSON.parse(execFileSync("node", [script, ...files], { cwd: copy, encoding: "utf8" }));
}

/** The id survives moves of the file and edits of other lines, so the sample stays the same. */
function describeMutant(mutant: StrykerMutant, sources: ReadonlyMap<string, string>) {
  const { fileName, replacement } = mutant;
  const { start, end } = mutant.location;
  const line = sources.get(fileName)?.split("\n")[start.line] ?? "";
  const original = line.slice(start.column, end.line === start.line ? end.column : undefined);
  const key = [basename(fileName), line, start.column, end.column, replacement].join();
  return {
    id: hash("sha256", key).slice(0, 8),
    number: mutant.id,
    text: `${fileName}:${start.line + 1}: ${original} => ${replacement.replaceAll(/\s+/g, " ")}`,
  };
}

function measureCoverage(path: string) {
  const startMs = performance.now();
  const { status, stderr } = runTests(path, "", "--preload=./test/mutation/write-coverage.ts");
  if (status !== 0) throw new Error(`${path} fails without a mutant:\n${stderr}`);
  const reached = new Set<string>(JSON.parse(readFileSync(join(copy, "reached.json"), "utf8")));
  return { path, reached, durationMs: performance.now() - startMs };
}

/** A slow failure counts only if the file then passes without the mutant, and fails with it again. */
function testMutant(number: string, tests: readonly string[]): Outcome {
  for (const path of tests) {
    const { status, stderr } = runTests(path, number);
    if (status === 0) continue;
    if (status === null) return "timeout";
    const failureMs = Number(/^\(fail\).* \[([\d.]+)ms\]$/m.exec(stderr)?.[1] ?? 0);
    if (failureMs < PROMPT_FAILURE_MS) return "killed";
    const isRepeatable = runTests(path, "").status === 0 && runTests(path, number).status === 1;
    return isRepeatable ? "killed" : "timeout";
  }
  return "survived";
}

function runTests(path: string, mutantNumber: string, ...flags: string[]) {
  return spawnSync(process.execPath, ["test", "--bail", "--timeout=30000", ...flags, `./${path}`], {
    cwd: copy,
    env: { ...process.env, NO_COLOR: "1", __STRYKER_ACTIVE_MUTANT__: mutantNumber },
    encoding: "utf8",
    maxBuffer: 2 ** 28,
    timeout: RUN_TIMEOUT_MS,
    killSignal: "SIGKILL",
  });
}
