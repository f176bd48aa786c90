// Tests the documentation that the packages install. test/vm/package-contents.test.ts checks the
// built .deb and .rpm.
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { gunzipSync } from "node:zlib";
import { installCommand } from "#agent/io/distribution.ts";
import { allCommands } from "#cli/help/help.ts";
import { meshctlHelp } from "#cli/run.ts";
import { documentation } from "#systemd/packages/packages.ts";
import { FILES, linksOf, PAGES, textOf } from "./pages.ts";

const INSTALLED = documentation("1.0");

const isShipped = (file: string): boolean => `/usr/share/doc/ironmesh/${file}` in INSTALLED;

test("the packages install exactly the pages of the users' index", () => {
  const indexes = ["docs/README.md", "docs/reference/resources.md"];
  const indexed = new Set(["SECURITY.md", ...indexes, ...indexes.flatMap(linksOf)]);
  expect(new Set(PAGES.filter(isShipped))).toEqual(indexed);
  const forContributors = /^docs\/(decisions|design|development|architecture)\b/;
  expect(FILES.filter((file) => forContributors.test(file) && isShipped(file))).toEqual([]);
});

test("every link in an installed page leads to an installed file", () => {
  const links = PAGES.filter(isShipped).flatMap((page) =>
    linksOf(page).map((target) => ({ page, file: target.replace(/#.*/, "") })),
  );
  expect(links.length).toBeGreaterThan(300);
  expect(links.filter(({ file }) => !isShipped(file))).toEqual([]);
});

test("every page that a message names is installed at the path that the message gives", () => {
  // The descriptions of resources are not messages: only the reference page shows them.
  const reference = linksOf("docs/reference/resources.md")
    .map(textOf)
    .join("\n")
    .replace(/\[(docs\/\S+)\]\(\S+?\)/g, "$1");
  const sources = FILES.filter((file) => /^(agent|registry|cli)\/.*(?<!\.test)\.ts$/.test(file));
  const named = sources.flatMap((file) =>
    [
      ...textOf(file)
        .replace(/^\s*(\/\/|\/?\*).*|\s\/\/ .*|https?:\/\/\S+/gm, "")
        .matchAll(/([\w .,()]{0,20}?)((?:\/[\w/]*\/)?docs\/[\w/-]+(?:\.\w+)?)/g),
    ]
      .filter(([text]) => !(file.startsWith("agent/api/") && reference.includes(text)))
      .map(([, , path = ""]) => ({ file, path })),
  );
  expect(named.length).toBeGreaterThan(25);
  const isInstalled = (path: string): boolean =>
    Object.keys(INSTALLED).some((one) => one === path || one.startsWith(`${path}/`));
  expect(named.filter(({ path }) => !isInstalled(path))).toEqual([]);
});

test("every command has a man page with all its options", () => {
  for (const { name, options } of allCommands(meshctlHelp())) {
    const page = INSTALLED[`/usr/share/man/man1/${name.replaceAll(" ", "-")}.1.gz`] ?? "";
    const text = gunzipSync(page).toString().replaceAll("\\-", "-");
    for (const [flags] of options) expect(text).toContain(flags);
  }
});

test("the packaged bash completion offers the agent's options", () => {
  const script = INSTALLED["/usr/share/bash-completion/completions/meshctl"];
  const complete = "COMP_WORDS=(meshctl agent --met); COMP_CWORD=2; _meshctl; echo $COMPREPLY";
  const { stdout } = Bun.spawnSync(["bash", "-c", `${script}\n${complete}`]);
  expect(stdout.toString()).toBe("--metrics\n");
});

test("npm run packages without rpmbuild prints the command that installs it, and no stack trace", () => {
  const path = mkdtempSync(join(tmpdir(), "ironmesh-path-"));
  for (const name of ["git", "dpkg-deb"])
    writeFileSync(join(path, name), "#!/bin/sh\n", { mode: 0o755 });
  const { exitCode, stderr } = Bun.spawnSync([process.execPath, "build.ts", "--packages"], {
    env: { PATH: path },
  });
  rmSync(path, { recursive: true });
  expect({ exitCode, stderr: stderr.toString() }).toEqual({
    exitCode: 1,
    stderr: `error: building the packages needs rpmbuild; as root, run: ${installCommand(["rpm"])}\n`,
  });
});
