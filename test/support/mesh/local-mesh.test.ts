// Tests `npm run local`.
import { expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { freePort } from "#test/support/base/free-port.ts";

const ROOT = new URL("../../../", import.meta.url).pathname;

test("`npm run local` serves its example over mTLS, and applies a new policy when the file is saved", async () => {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-local-"));
  const file = join(directory, "mesh.yaml");
  const example = readFileSync(`${ROOT}docs/examples/local.yaml`, "utf8");
  const text = example.replace("targetPort: 8080", `targetPort: ${await freePort()}`);
  writeFileSync(file, text);
  const output = join(directory, "output");
  const local = Bun.spawn([process.execPath, "test/support/mesh/local-mesh.ts", file], {
    cwd: ROOT,
    stdout: Bun.file(output),
    stderr: "inherit",
  });
  try {
    const printed = async (): Promise<string> =>
      Bun.file(output)
        .text()
        .catch(() => "");
    while (!(await printed()).includes("Save ") && local.exitCode === null) await Bun.sleep(20);
    const urls = new Map(
      [...(await printed()).matchAll(/curl (\S+) +# (\w+) calls/g)].map(([, url = "", caller]) => [
        caller,
        url,
      ]),
    );
    const status = async (caller: string) => (await fetch(urls.get(caller) ?? "")).status;
    expect(await status("shop")).toBe(200);
    expect(await status("visitor")).toBe(403);
    writeFileSync(file, text.replace("sa/shop", "sa/visitor"));
    while ((await status("visitor")) !== 200) await Bun.sleep(50);
    expect(await status("shop")).toBe(403);
  } finally {
    local.kill();
    await local.exited;
    rmSync(directory, { recursive: true });
  }
});
