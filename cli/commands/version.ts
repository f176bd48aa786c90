// `meshctl version`: prints the version of this executable.

import { Option } from "commander";
import { VERSION } from "#agent/base/release.ts";
import { COMMIT } from "#agent/io/commit.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import { type AddCommand, outputOption } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";

export const addVersion: AddCommand = (program, { terminal }) => {
  const command = program
    .command("version")
    .summary("print the version and the commit, or the licences")
    .addOption(outputOption())
    .addOption(
      new Option("--licenses", "print the licences of Ironmesh and of bundled software").conflicts(
        "output",
      ),
    )
    .action(async ({ output, licenses }) =>
      licenses
        ? terminal.out(linesOf(await readLicenses()))
        : print(
            terminal,
            output,
            { version: VERSION, commit: COMMIT },
            `meshctl ${VERSION} (${COMMIT})`,
          ),
    );
  examples(command, "meshctl version", "meshctl version -o json", "meshctl version --licenses");
};

/** The texts that build.ts has embedded. */
async function readLicenses(): Promise<string> {
  const packed = process.env["IRONMESH_NOTICES"];
  if (packed === undefined)
    throw new CommandFailure(
      "a checkout bundles no other software",
      "run `npm run build`, then `dist/meshctl version --licenses`",
    );
  const { brotliDecompressSync } = await import("node:zlib");
  return brotliDecompressSync(Buffer.from(packed, "base64")).toString();
}
