// Installs meshctl with the npm on the PATH, from a git URL and from a tarball, into temporary
// prefixes. Each result must run the demo after its sources are deleted.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { isSkipped, NEEDS_PRIVILEGES, needsProgram } from "#test/support/base/skip.ts";
import { commitCopy, git, npm, npmOrThrow } from "#test/support/releases/npm-package.ts";
import { version } from "../../../package.json";

setDefaultTimeout(900_000);
const NEEDS_CLONE = existsSync(".git") ? undefined : "needs a git checkout (git clone)";
const cannotInstall = isSkipped("npm install", needsProgram("npm", "git", "tar") ?? NEEDS_CLONE);
const hasNoRoot = isSkipped("the installed demo as root", NEEDS_PRIVILEGES);
const AS_USER =
  process.getuid?.() === 0 ? ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"] : [];

let work: string;
let commit: string;
let tarball: string;
let hasCiBuilt: boolean;

function directory(name: string): string {
  const path = join(work, name);
  mkdirSync(path, { recursive: true });
  return path;
}

const installArgs = (prefix: string, source: string): string[] => [
  "install",
  "--global",
  `--prefix=${directory(prefix)}`,
  source,
];

/** Runs the demo until its load reports, and returns the output. */
async function runDemo(...command: readonly string[]): Promise<string> {
  const home = mkdtempSync(join(work, "home-"));
  chmodSync(home, 0o777);
  const [file = "", ...args] = [...command, "demo"];
  const env = { PATH: process.env["PATH"], HOME: home, TMPDIR: home, NO_COLOR: "1" };
  const demo = spawn(file, args, { cwd: home, env, stdio: ["ignore", "pipe", "inherit"] });
  const exited = once(demo, "exit");
  let output = "";
  createInterface({ input: demo.stdout }).on("line", (line) => {
    output += `${line}\n`;
    if (line.startsWith("load: ")) demo.kill("SIGINT");
  });
  await exited;
  return output;
}

describe.skipIf(cannotInstall)("npm install --global", () => {
  beforeAll(() => {
    work = mkdtempSync(join(tmpdir(), "im-npm-"));
    chmodSync(work, 0o755);
    const [clone, archive] = [directory("clone"), directory("archive")];
    commit = commitCopy(clone);
    npmOrThrow(work, ...installArgs("git", `git+file://${clone}`), "--allow-git=all");
    // For a URL of GitHub or GitLab, npm fetches such an archive, which has no git directory.
    git(clone, "archive", `--output=${work}/archive.tar`, "HEAD");
    execFileSync("tar", ["-xf", `${work}/archive.tar`, "-C", archive]);
    npmOrThrow(archive, "ci");
    hasCiBuilt = existsSync(join(archive, "dist"));
    tarball = join(work, npmOrThrow(archive, "pack", "--silent", `--pack-destination=${work}`));
    for (const sources of [clone, archive]) rmSync(sources, { recursive: true });
    npmOrThrow(work, ...installArgs("tarball", tarball), "--offline", "--ignore-scripts");
  });
  afterAll(() => rmSync(work, { recursive: true, force: true }));

  test("`npm ci` in a checkout builds nothing", () => {
    expect(hasCiBuilt).toBe(false);
  });

  test("the tarball has the executable, and no sources, tests or caches", () => {
    const listed = execFileSync("tar", ["-tzf", tarball], { encoding: "utf8" }).trim().split("\n");
    expect(listed.map((path) => path.replace("package/", "")).sort()).toEqual([
      ".ci/npm-postinstall.js",
      "LICENSE",
      "README.md",
      "dist/meshctl",
      "package.json",
    ]);
  });

  describe.each(["git", "tarball"])("from %s", (prefix) => {
    const meshctl = (): string => join(work, prefix, "bin/meshctl");

    test("meshctl reports its version and commit", () => {
      expect(execFileSync(meshctl(), ["version"], { cwd: "/", encoding: "utf8" })).toBe(
        `meshctl ${version} (${commit.slice(0, 8)})\n`,
      );
    });

    test("the demo serves its pages for a user without privileges", async () => {
      const output = await runDemo(...AS_USER, meshctl());
      expect(output).toContain("explicit ports");
      expect(output).toMatch(/^load: [1-9]\d* pages .* 0 failures/m);
    });

    test.skipIf(hasNoRoot)("the demo serves its pages through the redirect for root", async () => {
      const output = await runDemo(meshctl());
      expect(output).toMatch(/config version \d+, redirect /);
      expect(output).toMatch(/^load: [1-9]\d* pages .* 0 failures/m);
    });
  });

  test("a tarball replaces an installation from git", () => {
    npmOrThrow(work, ...installArgs("git", tarball));
    expect(execFileSync(join(work, "git/bin/meshctl"), ["version"]).toString()).toContain(version);
  });

  test("a tarball of another architecture fails to install, and names the remedy", () => {
    const unpacked = directory("foreign");
    execFileSync("tar", ["-xzf", tarball, "-C", unpacked]);
    const executable = join(unpacked, "package/dist/meshctl");
    const header = readFileSync(executable).subarray(0, 4_096);
    header.writeUInt16LE(2, 18); // e_machine: SPARC, which no emulator of the tests runs
    writeFileSync(executable, header);
    execFileSync("tar", ["-czf", "foreign.tgz", "package"], { cwd: unpacked });
    const args = installArgs("refused", join(unpacked, "foreign.tgz"));
    // npm 12 runs no script by default.
    const { status, stderr } = npm(work, ...args, "--dangerously-allow-all-scripts");
    expect(stderr).toContain("this package has no meshctl that runs on linux");
    expect(status).not.toBe(0);
    expect(existsSync(join(work, "refused/bin/meshctl"))).toBe(false);
  });
});
