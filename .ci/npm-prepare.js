// npm's `prepare` script: builds the executable that `npm pack` and `npm install -g` deliver.
// It runs under Node, because Bun may not be installed yet. `npm ci` runs it too, and builds nothing.
import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync, realpathSync, unlinkSync } from "node:fs";

const { env } = process;
const isGlobal = env.npm_config_global === "true" || env.npm_config_location === "global";
const isPacking = env.npm_package_resolved === process.cwd();
// npm installs from git in two steps: a nested `npm install` in a temporary clone, then a pack.
const isNestedInstall = env._PACOTE_NO_PREPARE_ !== undefined;

if (isNestedInstall) removeLinkToClone();
else if (isPacking || isGlobal) await build();

/**
 * Before npm 12, the nested install inherits --global, and replaces the package's directory with a
 * link to the clone. npm would unpack through that link, and then delete the clone.
 */
function removeLinkToClone() {
  const installed = `${env.npm_config_global_prefix}/lib/node_modules/ironmesh`;
  if (!existsSync(installed) || realpathSync(installed) !== process.cwd()) return;
  unlinkSync(installed);
  mkdirSync(installed);
}

async function build() {
  await import("./require-linux.js");
  const bun = "node_modules/.bin/bun";
  // The options override those that the outer npm passes in the environment.
  const local = ["--global=false", "--location=project", "--dry-run=false", "--include=dev"];
  if (!existsSync(bun)) run("npm", "ci", ...local, "--include=optional");
  run(bun, "build.ts");
}

/** Standard output stays empty, because scripts read the tarball's name from that of `npm pack`. */
function run(program, ...args) {
  const { npm_package_resolved, npm_config_allow_scripts, ...inherited } = env;
  const { status, error } = spawnSync(program, args, { env: inherited, stdio: ["ignore", 2, 2] });
  if (status === 0) return;
  console.error(`error: ${program} ${args[0]} failed: ${error?.message ?? "see the messages above"}`);
  process.exit(1);
}
