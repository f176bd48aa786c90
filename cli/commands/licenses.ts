// `meshctl licenses`: prints the licence texts that build.ts has embedded.
import { CommandFailure } from "#cli/base/failure.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";

export const addLicenses: AddCommand = (program, { terminal }) => {
  const command = program
    .command("licenses")
    .summary("print the licences of Ironmesh and of bundled software")
    .action(async () => {
      const packed = process.env["IRONMESH_NOTICES"];
      if (packed === undefined)
        throw new CommandFailure(
          "a checkout bundles no other software",
          "run `npm run build`, then `dist/meshctl licenses`",
        );
      const { brotliDecompressSync } = await import("node:zlib");
      terminal.out(brotliDecompressSync(Buffer.from(packed, "base64")).toString());
    });
  examples(command, "meshctl licenses");
};
