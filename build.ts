// Builds the executable, the packages and the package repository.
//
//   bun build.ts [--target linux-arm64]
//     Builds dist/meshctl, one self-contained executable.
//   bun build.ts --client [--target darwin-arm64]
//     Builds dist/meshctl-client, which has only the commands that need no Linux host.
//   bun build.ts --runtime deno
//     Builds dist/meshctl-deno, one executable script that runs the same sources under Deno.
//   bun build.ts --runtime deno --compile
//     Builds dist/meshctl-denort with `deno compile`, which needs Deno's base binary. Uses
//     IRONMESH_DENO, or the Deno that test/peers/deno fetches.
//   bun build.ts --packages [--target linux-x64]
//     Builds .deb and .rpm in dist/packages for x86-64 and arm64, and the clients for macOS and
//     Windows, or only the target's files.
//   bun build.ts --repository DIR --key KEY [--from DIR]
//     Signs those packages and adds them to a repository for apt and dnf.
//
// For another target, Bun downloads its runtime from the npm package @oven/bun-TARGET.
// Workers are separate entry points, because an executable cannot find them otherwise.
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { brotliCompressSync, constants } from "node:zlib";
import { installCommand } from "./agent/io/distribution.ts";
import { CLIENT_PLATFORMS, packClient, removeSignature } from "./systemd/packages/clients.ts";
import { DENO_FLAGS, packScript } from "./systemd/packages/deno-script.ts";
import { noticesText } from "./systemd/packages/notices.ts";
import { type Bundled, bundledPackages } from "./systemd/packages/sbom.ts";
import { appendUnusedPages } from "./systemd/packages/unused-pages.ts";

const { values } = parseArgs({
  options: {
    target: { type: "string" },
    outfile: { type: "string" },
    runtime: { type: "string", default: "bun" },
    compile: { type: "boolean", default: false },
    client: { type: "boolean", default: false },
    packages: { type: "boolean", default: false },
    repository: { type: "string" },
    key: { type: "string", multiple: true, default: [] },
    from: { type: "string", default: "dist/packages" },
  },
});
const version = (await Bun.file("package.json").json()).version as string;
/** `git archive` writes the hash here (.gitattributes). npm fetches such archives from git hosts. */
const ARCHIVED_COMMIT = "$Format:%H$";
// Fixed at eight digits, because git's default length depends on the number of objects in the clone.
const commit = ARCHIVED_COMMIT.startsWith("$")
  ? Bun.spawnSync(["git", "rev-parse", "--short=8", "HEAD"]).stdout.toString().trim() || "unknown"
  : ARCHIVED_COMMIT.slice(0, 8);

const MAIN = "cli/main";
const WORKERS = ["agent/thread/main", "agent/thread/compiler", "agent/thread/blocking"];
const ENTRIES = [MAIN, ...WORKERS];
const CLIENT_ENTRIES = ["cli/client-main"];

/** Runs the bundler with the options common to both runtimes, plus `args`. */
function bundle(entries: readonly string[], ...args: readonly string[]): void {
  const command = [
    process.execPath,
    "build",
    "--minify",
    "--splitting",
    "--format=esm",
    `--define=process.env.IRONMESH_COMMIT="${commit}"`,
    ...args,
    ...entries.map((entry) => `${entry}.ts`),
  ];
  // Standard output only lists the chunks.
  const { success } = Bun.spawnSync(command, { stdout: "ignore", stderr: "inherit" });
  if (!success) throw new Error("build failed: see the messages above");
}

/** Bundles once without an output, because the executable embeds the licences of its own parts. */
function findBundled(target: "bun" | "node", entries = ENTRIES): readonly Bundled[] {
  const work = mkdtempSync(join(tmpdir(), "ironmesh-parts-"));
  try {
    const outputs = (name: string) => [`--outdir=${work}`, `--metafile=${work}/${name}.json`];
    const metafile = (name: string) => JSON.parse(readFileSync(`${work}/${name}.json`, "utf8"));
    bundle(entries, `--target=${target}`, ...outputs("meshctl"));
    if (entries === CLIENT_ENTRIES) return bundledPackages([metafile("meshctl")]);
    // A macro bundles the dashboard's script, so the first metafile does not list its packages.
    const page = ["build", "--target=browser", "--minify", "registry/dashboard/page/main.ts"];
    const { success, stderr } = Bun.spawnSync([process.execPath, ...page, ...outputs("page")]);
    if (!success) throw new Error(`cannot bundle the dashboard: ${stderr.toString()}`);
    return bundledPackages(["meshctl", "page"].map(metafile));
  } finally {
    rmSync(work, { recursive: true });
  }
}

/** The bundler's option for `meshctl version --licenses`. Compressed, because an argument may have 128 KiB. */
function defineNotices(text: string): string {
  const packed = brotliCompressSync(text, { params: { [constants.BROTLI_PARAM_QUALITY]: 9 } });
  return `--define=process.env.IRONMESH_NOTICES="${packed.toString("base64")}"`;
}

function buildForBun(
  outfile: string,
  entries: string[],
  target = values.target,
  bundled = findBundled("bun", entries),
): void {
  rmSync(outfile, { force: true });
  const metafile = `${outfile}.json`;
  bundle(
    entries,
    "--compile",
    `--metafile=${metafile}`,
    // No test can show that bytecode from Linux is valid for the runtime on macOS.
    ...(entries === CLIENT_ENTRIES ? [] : ["--bytecode"]),
    // Never load these from the working directory: a bunfig.toml could run code, and an .env could
    // select a context.
    "--no-compile-autoload-bunfig",
    "--no-compile-autoload-dotenv",
    ...(target === undefined ? [] : [`--target=bun-${target}`]),
    `--outfile=${outfile}`,
    defineNotices(noticesText(bundled, "bun")),
  );
  const { outputs } = JSON.parse(readFileSync(metafile, "utf8"));
  rmSync(metafile);
  if (entries === ENTRIES)
    appendUnusedPages(outfile, outputs, { main: MAIN, roots: ["agent/main", ...WORKERS] });
  if (target === "darwin-x64") removeSignature(outfile);
  console.log(`built ${outfile} ${version} (${commit})`);
}

/** SOURCE_DATE_EPOCH, or the commit's time: a later commit gives a newer package. */
function epochOfBuild(): number {
  const given =
    process.env["SOURCE_DATE_EPOCH"] ??
    Bun.spawnSync(["git", "log", "-1", "--format=%ct"]).stdout.toString().trim();
  if (!/^\d+$/.test(given)) throw new Error("set SOURCE_DATE_EPOCH: this is no git checkout");
  return Number(given);
}

async function buildPackages(directory: string): Promise<void> {
  for (const [program, where] of [
    ["dpkg-deb", "dpkg"],
    ["rpmbuild", "rpm"],
  ] as const)
    if (Bun.which(program) === null)
      throw new Error(
        `building the packages needs ${program}; as root, run: ${installCommand([where])}`,
      );
  const { ARCHITECTURES, makePackages, writeChecksums } = await import(
    "./systemd/packages/packages.ts"
  );
  const targets = [...ARCHITECTURES, ...CLIENT_PLATFORMS].map(({ target }) => target);
  if (values.target !== undefined && !targets.includes(values.target))
    throw new Error(`--target ${values.target}: packages are for ${targets.join(", ")}`);
  const isWanted = ({ target }: { target: string }) => target === (values.target ?? target);
  const epoch = epochOfBuild();
  const time = new Date(epoch * 1_000).toISOString().replace(/\D/g, "").slice(0, 14);
  rmSync(directory, { recursive: true, force: true });
  const work = join(directory, "work");
  mkdirSync(work, { recursive: true });
  const bundled = findBundled("bun");
  const names: string[] = [];
  for (const architecture of ARCHITECTURES.filter(isWanted)) {
    const executable = join(work, "meshctl"); // the executable embeds this name, but not the rest of the path
    buildForBun(executable, ENTRIES, architecture.target, bundled);
    const input = {
      executable,
      architecture,
      epoch,
      directory,
      bundled,
      version: `${version}+${time}`,
    };
    names.push(...makePackages(input));
  }
  for (const platform of CLIENT_PLATFORMS.filter(isWanted)) {
    const executable = join(work, `meshctl${platform.extension}`);
    const parts = findBundled("bun", CLIENT_ENTRIES);
    buildForBun(executable, CLIENT_ENTRIES, platform.target, parts);
    const input = { executable, platform, epoch, directory, version: `${version}+${time}` };
    names.push(...packClient({ ...input, bundled: parts }));
  }
  rmSync(work, { recursive: true });
  writeChecksums(directory, names);
  for (const name of names) console.log(`packed ${join(directory, name)}`);
}

async function buildRepository(directory: string): Promise<void> {
  const { publish } = await import("./systemd/packages/repository.ts");
  const version = publish({ directory, packages: values.from, keys: values.key });
  console.log(`published ${version} in ${directory}`);
}

function buildForDeno(outfile: string): void {
  if (values.target !== undefined)
    throw new Error(
      "omit --target: the script for Deno is portable, and --compile is for this machine",
    );
  // Outside the checkout, so that `deno compile` does not embed node_modules.
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-bundle-"));
  try {
    const notices = defineNotices(noticesText(findBundled("node"), "none"));
    bundle(ENTRIES, "--target=node", `--outdir=${directory}`, notices);
    rmSync(outfile, { force: true });
    mkdirSync(dirname(outfile), { recursive: true });
    if (values.compile) compileWithDeno(directory, outfile);
    else writeFileSync(outfile, packScript(directory, `${MAIN}.js`), { mode: 0o755 });
  } finally {
    rmSync(directory, { recursive: true });
  }
  console.log(`built ${outfile} ${version} (${commit})`);
}

/** Throws and leaves no file, unless the result runs as meshctl. */
function compileWithDeno(directory: string, outfile: string): void {
  const deno = Bun.spawnSync(["bash", "test/peers/deno"], { stderr: "inherit" })
    .stdout.toString()
    .trim();
  const workers = WORKERS.map((entry) => `--include=${directory}/${entry}.js`);
  const compiled = Bun.spawnSync(
    [deno, "compile", ...DENO_FLAGS, ...workers, `--output=${outfile}`, `${directory}/${MAIN}.js`],
    { stderr: "pipe", env: { ...process.env, NO_COLOR: "1", DENO_NO_PACKAGE_JSON: "1" } },
  );
  const obstacle = compiled.success
    ? whyNotOurs(outfile)
    : whyNotCompiled(compiled.stderr.toString().trim());
  if (obstacle === undefined) return;
  rmSync(outfile, { force: true });
  throw new Error(`no ${outfile}: ${obstacle}`);
}

const USE_SCRIPT = "omit --compile, which builds a script for an installed Deno";
const NAME_DENORT =
  "name the file of Deno's release denort-x86_64-unknown-linux-gnu.zip (or -aarch64-), of this very version, in DENORT_BIN";

function whyNotCompiled(output: string): string {
  return output.includes("base binary") || output.includes("denort")
    ? `\`deno compile\` puts the bundle into a base binary, denort, which is not in Deno's npm package and could not be had. Either ${NAME_DENORT}, or ${USE_SCRIPT}. Deno said:\n${output}`
    : `\`deno compile\` failed. Deno said:\n${output}`;
}

/**
 * Returns undefined if the output runs as meshctl. `deno compile` accepts any file as its base, and
 * with a full Deno the bundle never runs.
 */
function whyNotOurs(outfile: string): string | undefined {
  const started = Bun.spawnSync([resolve(outfile), "--version"], { stderr: "pipe" });
  const output = started.stdout.toString().trim() || started.stderr.toString().trim();
  if (started.success && output === `meshctl ${version} (${commit})`) return undefined;
  const base = process.env["DENORT_BIN"] ?? "what it was compiled into";
  return `${base} is no base binary of \`deno compile\`: what came out of it answers --version with "${output.split("\n")[0]}". Either ${NAME_DENORT}, or ${USE_SCRIPT}`;
}

function checkOptions(): void {
  if (values.packages && values.repository !== undefined)
    throw new Error("run --packages first, then --repository");
  if ((values.packages || values.client) && values.runtime !== "bun")
    throw new Error("the packages and the client contain the Bun executable: omit --runtime");
}

async function build(): Promise<void> {
  checkOptions();
  if (values.packages) await buildPackages(values.outfile ?? "dist/packages");
  else if (values.repository !== undefined) await buildRepository(values.repository);
  else if (values.client) buildForBun(values.outfile ?? "dist/meshctl-client", CLIENT_ENTRIES);
  else if (values.runtime === "bun") buildForBun(values.outfile ?? "dist/meshctl", ENTRIES);
  else if (values.runtime === "deno")
    buildForDeno(values.outfile ?? `dist/meshctl-${values.compile ? "denort" : "deno"}`);
  else throw new Error(`--runtime ${values.runtime}: write bun or deno`);
}

await build().catch((cause: unknown) => {
  // Only a bug, such as a TypeError, needs its stack trace.
  if (!(cause instanceof Error) || cause.constructor !== Error) throw cause;
  console.error(`error: ${cause.message}`);
  process.exitCode = 1;
});
