// Implements `meshctl ca spiffe`: exports the documents for external verifiers, and rotates the key
// that signs JWT-SVIDs.

import { mkdirSync } from "node:fs";
import { dirname, join } from "node:path";
import { Option } from "commander";
import { duration } from "#agent/api/options/duration-type.ts";
import { SPIFFE_PATHS } from "#agent/api/security/svid.ts";
import { writeDurably } from "#agent/io/atomic-file.ts";
import { type AddCommand, clientOf, contextOption, parser } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { backupAdvice } from "#cli/output/backup-advice.ts";

export const addSpiffe: AddCommand = (program, cli) => {
  const spiffe = program
    .command("spiffe")
    .summary("manage the keys for external verifiers")
    .description(
      "Publishes and rotates the keys with which Vault, clouds and SPIFFE libraries verify the mesh's identities.",
    );
  for (const add of [addExport, addRotate]) add(spiffe, cli);
};

const addExport: AddCommand = (spiffe, cli) => {
  const command = spiffe
    .command("export")
    .summary("create the public documents for a web server")
    .description(
      "Writes the OpenID discovery document, its keys and the SPIFFE bundle. Serve the directory at the MeshConfig's `jwtIssuer`. The files contain no secret.",
    )
    .argument("<dir>", "directory for the files")
    .addOption(contextOption())
    .action(async (directory, options) => {
      const client = clientOf(cli, options);
      for (const path of Object.values(SPIFFE_PATHS)) {
        const [file, document] = [join(directory, path), await client.request("GET", path)];
        mkdirSync(dirname(file), { recursive: true });
        await writeDurably(file, `${JSON.stringify(document)}\n`, 0o644);
        cli.terminal.out(file);
      }
    });
  examples(command, "meshctl ca spiffe export /var/www/identity");
};

const addRotate: AddCommand = (spiffe, cli) => {
  const command = spiffe
    .command("rotate")
    .summary("replace the key that signs JWT-SVIDs")
    .description(
      "Publishes a new key now, and signs with it later. The old key stays published until its tokens have expired.",
    )
    .option("--after <duration>", "time for verifiers to fetch the new key", "24h")
    .addOption(
      new Option("--compromised", "sign with the new key now, and remove all others").conflicts(
        "after",
      ),
    )
    .addOption(contextOption())
    .action(async (options) => {
      const afterMs = parser("--after", duration("0s", "720h"))(options.after);
      const request = { afterMs, isCompromised: options.compromised === true };
      const { keyId, signsFromMs } = await clientOf(cli, options).v1.spiffe.rotate.$post({
        json: request,
      });
      cli.terminal.out(`key ${keyId} signs from ${new Date(signsFromMs).toISOString()}`);
      cli.terminal.err(
        "If a web server has exported keys, run `meshctl ca spiffe export` again now.",
      );
      cli.terminal.err(backupAdvice("restore the old key"));
    });
  examples(command, "meshctl ca spiffe rotate", "meshctl ca spiffe rotate --compromised");
};
