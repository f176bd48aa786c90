// Tests that the built .deb and .rpm contain the documentation, and that groff accepts the man pages.
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { documentation } from "#systemd/packages/packages.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { testPackages } from "./support/test-packages.ts";

const MISSING = needsProgram("dpkg-deb") ?? needsProgram("rpmbuild") ?? needsProgram("groff");
const parent = mkdtempSync(join(tmpdir(), "ironmesh-contents-"));
afterAll(() => rmSync(parent, { recursive: true }));

test.skipIf(isSkipped("package contents", MISSING))(
  "both packages install the pages, the completions, and man pages that render without warnings",
  async () => {
    const directory = testPackages(parent, "1.0", "/bin/true");
    const packageOf = (suffix: string): string =>
      join(directory, readdirSync(directory).find((name) => name.endsWith(suffix)) ?? "");
    const tree = join(parent, "tree");
    await runOrThrow(["dpkg-deb", "-x", packageOf(".deb"), tree]);
    const inDeb = readdirSync(tree, { recursive: true }).map((path) => `/${path}`);
    const inRpm = (await runOrThrow(["rpm", "-qlp", packageOf(".rpm")])).split("\n");
    for (const listed of [inDeb, inRpm])
      expect(Object.keys(documentation("1.0")).filter((one) => !listed.includes(one))).toEqual([]);
    const render = (pages: string, flags: string): Promise<string> =>
      runOrThrow([
        "sh",
        "-c",
        `for page in ${tree}/usr/share/man/man1/${pages}; do zcat $page | groff -man -Tascii ${flags} 2>&1; done`,
      ]);
    expect(await render("*", "-ww -z")).toBe("");
    expect(await render("meshctl-host-remove.1.gz", "-P-cbou")).toContain(
      "meshctl host remove [options] <host>",
    );
  },
);
