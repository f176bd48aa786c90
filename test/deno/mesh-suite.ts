// Runs suites of test/e2e with the script for Deno instead of the executable. The config server, the
// agents and the commands then all run under Deno.
import { afterAll, beforeAll, setDefaultTimeout } from "bun:test";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { copyDenoScript } from "#test/support/base/deno-script.ts";
import { canRun } from "#test/support/hosts/hosts.ts";
import { deno } from "./deno.ts";

/**
 * Runs the tests of a test/e2e file whose names match `pattern`. Returns how many passed. Throws if
 * any fails or is skipped.
 */
type Suite = (name: string, pattern?: string) => number;

/** Call it once in a test file. Resolves to undefined without Deno or privileges. */
export async function prepareSuites(): Promise<Suite | undefined> {
  if (deno === undefined || !(await canRun("a mesh under Deno"))) return undefined;
  setDefaultTimeout(400_000);
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-deno-"));
  let script: string;
  beforeAll(() => {
    script = copyDenoScript(directory);
  });
  afterAll(() => rmSync(directory, { recursive: true, force: true }));

  return (name, pattern = ".") => {
    const args = ["test", "--timeout", "180000", `./test/e2e/${name}.test.ts`, "-t", pattern];
    const { status, stdout, stderr } = spawnSync(process.execPath, args, {
      encoding: "utf8",
      env: {
        ...process.env,
        IRONMESH_TIER: "full",
        IRONMESH_EXECUTABLE: script,
        IRONMESH_PATIENCE: "6",
        IRONMESH_TEST_RUNTIME: "deno",
      },
    });
    const output = stdout + stderr;
    if (status !== 0 || /^ *\d+ skip$/m.test(output)) throw new Error(output);
    return Number(/^ *(\d+) pass$/m.exec(output)?.[1]);
  };
}
