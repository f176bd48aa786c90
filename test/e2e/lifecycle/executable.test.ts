// Tests that the executable ignores configuration in its working directory, because it runs as root
// in other users' directories. Also tests its output to pipes.

import { expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { bunSections } from "#systemd/packages/notices.ts";

const EXECUTABLE = resolve("dist/meshctl");
const isBuilt = existsSync(EXECUTABLE);
if (!isBuilt)
  console.error("SKIPPED the executable: dist/meshctl is not built: run `npm run build`.");

test.skipIf(!isBuilt)(
  "a bunfig.toml in the working directory runs no code, and an .env there chooses no context",
  () => {
    const cwd = mkdtempSync(join(tmpdir(), "ironmesh-cwd-"));
    writeFileSync(join(cwd, "bunfig.toml"), 'preload = ["./preload.ts"]\n');
    writeFileSync(join(cwd, "preload.ts"), 'console.log("ran code");\n');
    writeFileSync(join(cwd, ".env"), "IRONMESH_CONFIG=/nowhere/chosen-by-env.json\n");
    const { stdout, stderr } = spawnSync(EXECUTABLE, ["get", "virtualservices"], {
      cwd,
      encoding: "utf8",
      env: { HOME: cwd },
    });
    expect(stdout + stderr).not.toContain("ran code");
    expect(stdout + stderr).not.toContain("chosen-by-env");
    expect(stdout + stderr).toContain("contexts.json");
  },
);

test.skipIf(!isBuilt)("output larger than the pipe buffer reaches a slow reader completely", () => {
  const cwd = mkdtempSync(join(tmpdir(), "ironmesh-pipe-"));
  const wrong =
    'apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: { name: "?" }\n';
  writeFileSync(join(cwd, "wrong.yaml"), Array(2_000).fill(wrong).join("---\n"));
  const script = `"${EXECUTABLE}" resource validate -f wrong.yaml -o json | (sleep 1; cat)`;
  const { stdout } = spawnSync("sh", ["-c", script], { cwd, encoding: "utf8", maxBuffer: 1 << 26 });
  expect(stdout.length).toBeGreaterThan(200_000);
  expect((JSON.parse(stdout) as { problems: unknown[] }).problems).toHaveLength(1_001);
  const { status } = spawnSync("sh", ["-c", script.replace("(sleep 1; cat)", "head -c 10")], {
    cwd,
  });
  expect(status).toBe(0); // a reader that exits early does not block the command
});

test.skipIf(!isBuilt)("without executable memory, agent and server name the remedy", () => {
  for (const command of ["agent", "server"]) {
    const { status, stderr } = spawnSync(EXECUTABLE, [command], {
      encoding: "utf8",
      env: { BUN_JSC_useJIT: "0" },
    });
    expect(stderr).toMatch(/^error: .* executable memory\nunder SELinux, install/);
    expect(status).toBe(1);
  }
});

test.skipIf(!isBuilt)(
  "`licenses` has a text for each bundled package, and the LGPL for Bun",
  () => {
    const { stdout } = spawnSync(EXECUTABLE, ["version", "--licenses"], { encoding: "utf8" });
    const sections = stdout.split(/^==== /m).slice(1);
    const names = sections.map((text) => text.split(" ")[0]);
    expect(names).toEqual(expect.arrayContaining(["Ironmesh", "Bun", "hono", "uplot", "lua"]));
    expect(sections.filter((text) => text.length < 200)).toEqual([]);
    expect(sections[names.indexOf("agent-base")]).toMatch(/Copyright \(c\) \d{4}/);
    expect(stdout).toContain("GNU LIBRARY GENERAL PUBLIC LICENSE");
    expect(stdout).toContain("GNU LESSER GENERAL PUBLIC LICENSE");
  },
);

test("the build fails if Bun links a library under a licence that has no text here", () => {
  expect(() => bunSections("| [`new`](https://example.com) | EUPL |")).toThrow("BUN_LICENSES");
});
