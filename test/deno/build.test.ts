// Tests `bun build.ts --runtime deno --compile` when Deno's base binary (denort) is unavailable.
import { afterAll, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { deno } from "./deno.ts";

if (deno !== undefined) underDeno(deno);

function underDeno(runtime: string): void {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-deno-"));
  afterAll(() => rmSync(directory, { recursive: true, force: true }));
  const outfile = join(directory, "meshctl-deno");
  const build = (denort: string) =>
    spawnSync(
      process.execPath,
      ["build.ts", "--runtime", "deno", "--compile", `--outfile=${outfile}`],
      {
        encoding: "utf8",
        env: { ...process.env, IRONMESH_DENO: runtime, DENORT_BIN: denort },
      },
    );

  test("a missing denort binary is reported with a hint", () => {
    const { status, stderr } = build(join(directory, "denort"));
    expect([status, existsSync(outfile)]).toEqual([1, false]);
    expect(stderr).toContain(`no ${outfile}: \`deno compile\` puts the bundle into a base binary`);
    expect(stderr).toContain("in DENORT_BIN, or omit --compile");
    expect(existsSync(outfile)).toBe(false);
  });

  test("a build that yields a plain Deno instead of meshctl fails and leaves no executable", () => {
    const { status, stderr } = build(runtime);
    expect([status, existsSync(outfile)]).toEqual([1, false]);
    expect(stderr).toContain(
      `${runtime} is no base binary of \`deno compile\`: what came out of it`,
    );
    expect(stderr).toMatch(/answers --version with "deno \d/);
  });
}
