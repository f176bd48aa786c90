// Builds dist/meshctl: one executable with everything in it. `bun build.ts [--target linux-arm64]`
// `bun build.ts --runtime deno` bundles the same sources into dist/deno, which `deno run` runs as they are, and compiles them to
// dist/meshctl-deno where Deno's base binary is to be had. Deno itself: IRONMESH_DENO, or what .ci/deno fetches.
// `bun build.ts --packages` makes .deb and .rpm for x86-64 and arm64 in dist/packages (`--target linux-x64`: for this one alone).
// `bun build.ts --repository DIR --key KEY` signs those packages (`--from`: another directory) and adds them to a repository for apt and dnf.
// Workers are entry points of their own: inside an executable they are found only so.
import { mkdirSync, readFileSync, rmSync } from "node:fs";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";

const { values } = parseArgs({
  options: {
    target: { type: "string" },
    outfile: { type: "string" },
    runtime: { type: "string", default: "bun" },
    packages: { type: "boolean", default: false },
    repository: { type: "string" },
    key: { type: "string", multiple: true, default: [] },
    from: { type: "string", default: "dist/packages" },
  },
});
const version = (await Bun.file("package.json").json()).version as string;
const commit =
  // Eight digits: git's own choice depends on how many objects this clone has.
  Bun.spawnSync(["git", "rev-parse", "--short=8", "HEAD"]).stdout.toString().trim() || "unknown";

/** The same for both runtimes; `words` come first. */
function bundle(...args: readonly string[]): void {
  const command = [
    process.execPath,
    "build",
    "--minify",
    "--splitting",
    "--format=esm",
    `--define=process.env.IRONMESH_VERSION="${version}"`,
    `--define=process.env.IRONMESH_COMMIT="${commit}"`,
    ...args,
    "cli/main.ts",
    "agent/thread/worker.ts",
    "agent/thread/compiler.ts",
  ];
  const { success } = Bun.spawnSync(command, { stdout: "inherit", stderr: "inherit" });
  if (!success) throw new Error("build failed: see the messages above");
}

function buildForBun(outfile: string, target = values.target, ...more: readonly string[]): void {
  rmSync(outfile, { force: true });
  bundle(
    "--compile",
    "--bytecode",
    // Not from whatever directory it is called in: a bunfig.toml there would run code, an .env would choose a context.
    "--no-compile-autoload-bunfig",
    "--no-compile-autoload-dotenv",
    ...(target === undefined ? [] : [`--target=bun-${target}`]),
    `--outfile=${outfile}`,
    ...more,
  );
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

/** The dashboard's script is bundled by a macro, so the executable's own metafile does not list its packages. */
function writePageMetafile(path: string): void {
  const args = ["build", "--target=browser", "--minify", "registry/dashboard/page/main.ts"];
  const outputs = [`--metafile=${path}`, `--outfile=${path}.js`];
  const { success, stderr } = Bun.spawnSync([process.execPath, ...args, ...outputs]);
  if (!success) throw new Error(`cannot bundle the dashboard: ${stderr.toString()}`);
}

async function buildPackages(directory: string): Promise<void> {
  for (const [program, where] of [
    ["dpkg-deb", "dpkg"],
    ["rpmbuild", "rpm"],
  ] as const)
    if (Bun.which(program) === null)
      throw new Error(`${program} is missing: apt-get install ${where}`);
  const { ARCHITECTURES, makePackages, writeChecksums } = await import(
    "./systemd/packages/packages.ts"
  );
  const { bundledPackages } = await import("./systemd/packages/sbom.ts");
  const wanted = ARCHITECTURES.filter(({ target }) => target === (values.target ?? target));
  if (wanted.length === 0)
    throw new Error(`--target ${values.target}: packages are for linux-x64 and linux-arm64`);
  const epoch = epochOfBuild();
  const time = new Date(epoch * 1_000).toISOString().replace(/\D/g, "").slice(0, 14);
  rmSync(directory, { recursive: true, force: true });
  const work = join(directory, "work");
  mkdirSync(work, { recursive: true });
  const metafiles = [join(work, "page.json"), join(work, "meshctl.json")] as const;
  writePageMetafile(metafiles[0]);
  const names: string[] = [];
  for (const architecture of wanted) {
    const executable = join(work, "meshctl"); // the executable knows this name, and nothing more of the path
    buildForBun(executable, architecture.target, `--metafile=${metafiles[1]}`);
    const bundled = bundledPackages(
      metafiles.map((path) => JSON.parse(readFileSync(path, "utf8"))),
    );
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
  rmSync(work, { recursive: true });
  writeChecksums(directory, names);
  for (const name of names) console.log(`packed ${join(directory, name)}`);
}

async function buildRepository(directory: string): Promise<void> {
  const { publish } = await import("./systemd/packages/repository.ts");
  try {
    const version = publish({ directory, packages: values.from, keys: values.key });
    console.log(`published ${version} in ${directory}`);
  } catch (cause) {
    console.error(cause instanceof Error ? cause.message : cause);
    process.exitCode = 1;
  }
}

const DENO_BUNDLE = "dist/deno";

/** Exits with 1 where there is a bundle and no executable. */
function buildForDeno(outfile: string): void {
  if (values.target !== undefined) throw new Error("--runtime deno builds for this machine only");
  const deno =
    process.env["IRONMESH_DENO"] ??
    Bun.spawnSync(["bash", ".ci/deno"], { stderr: "inherit" }).stdout.toString().trim();
  rmSync(outfile, { force: true });
  rmSync(DENO_BUNDLE, { recursive: true, force: true });
  bundle("--target=node", `--outdir=${DENO_BUNDLE}`);
  console.log(`bundled ${DENO_BUNDLE} ${version} (${commit})`);
  const compiled = Bun.spawnSync(
    [
      deno,
      "compile",
      "--allow-all",
      "--no-check",
      "--no-config",
      "--no-remote",
      `--include=${DENO_BUNDLE}`,
      `--output=${outfile}`,
      `${DENO_BUNDLE}/cli/main.js`,
    ],
    { stdout: "inherit", stderr: "pipe", env: { ...process.env, NO_COLOR: "1" } },
  );
  const obstacle = compiled.success
    ? whyNotOurs(outfile)
    : whyNotCompiled(compiled.stderr.toString().trim());
  if (obstacle === undefined) {
    console.log(`built ${outfile} ${version} (${commit})`);
    return;
  }
  rmSync(outfile, { force: true });
  console.error(`no ${outfile}: ${obstacle}`);
  process.exitCode = 1;
}

const RUN_BUNDLE = `run the bundle: \`deno run --allow-all --no-remote ${DENO_BUNDLE}/cli/main.js\``;
const NAME_DENORT =
  "name the file of Deno's release denort-x86_64-unknown-linux-gnu.zip (or -aarch64-), of this very version, in DENORT_BIN";

function whyNotCompiled(output: string): string {
  return output.includes("base binary") || output.includes("denort")
    ? `\`deno compile\` puts the bundle into a base binary, denort, which is not in Deno's npm package and could not be had. Either ${NAME_DENORT}, or ${RUN_BUNDLE}. Deno said:\n${output}`
    : `\`deno compile\` failed. Deno said:\n${output}`;
}

/** Undefined: it is. \`deno compile\` takes any file as its base; into a whole Deno, say, it puts a bundle that never runs. */
function whyNotOurs(outfile: string): string | undefined {
  const started = Bun.spawnSync([resolve(outfile), "--version"], { stderr: "pipe" });
  const output = started.stdout.toString().trim() || started.stderr.toString().trim();
  if (started.success && output === `meshctl ${version} (${commit})`) return undefined;
  const base = process.env["DENORT_BIN"] ?? "what it was compiled into";
  return `${base} is no base binary of \`deno compile\`: what came out of it answers --version with "${output.split("\n")[0]}". Either ${NAME_DENORT}, or ${RUN_BUNDLE}`;
}

if (values.packages && values.repository !== undefined)
  throw new Error("run --packages first, then --repository");
if (values.packages) await buildPackages(values.outfile ?? "dist/packages");
else if (values.repository !== undefined) await buildRepository(values.repository);
else if (values.runtime === "bun") buildForBun(values.outfile ?? "dist/meshctl");
else if (values.runtime === "deno") buildForDeno(values.outfile ?? "dist/meshctl-deno");
else throw new Error(`--runtime ${values.runtime}: write bun or deno`);
