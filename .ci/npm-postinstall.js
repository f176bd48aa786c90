// npm's `postinstall` script: fails the installation of a tarball whose executable cannot run here.
// npm's own `cpu` field cannot do that, because one package.json serves every architecture.
import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { resolve } from "node:path";

const isCheckout = existsSync("build.ts");

if (!isCheckout && spawnSync(resolve("dist/meshctl"), ["--version"]).status !== 0) {
  console.error(
    `error: this package has no meshctl that runs on ${process.platform} ${process.arch}\n` +
      "It needs Linux with glibc, and the architecture of the machine that packed it.\n" +
      "Install from the git URL, or run `npm pack` on such a machine, without --ignore-scripts.",
  );
  process.exit(1);
}
