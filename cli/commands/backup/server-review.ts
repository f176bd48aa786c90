// Implements `meshctl server review` and `confirm`, which end a restore.

import { join } from "node:path";
import type { RestoreReview } from "#agent/api/operator/restore.ts";
import { SERVER_STATE_DIR } from "#agent/api/options/server-options.ts";
import { usage } from "#cli/base/failure.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { caSha256Of, localAccess } from "#cli/client/contexts.ts";
import { ServerClient } from "#cli/client/server-client.ts";
import { examples } from "#cli/help/help.ts";
import { tableLines, yamlText } from "#cli/output/output.ts";
import { withStateDir } from "./server-backup.ts";

export const addServerReview: AddCommand = (server, { terminal }) => {
  const command = withStateDir(server.command("review"))
    .summary("list the changes that are newer on hosts than in a restored backup")
    .description(
      "Compares the restored store with the evidence of the hosts, and lists the suspended credentials. Run it on the config server, as root or as the server's user.",
    )
    .option("--resources", "print the hosts' newer resources as YAML, for `meshctl apply`")
    .action(async ({ stateDir, resources }) => {
      if (!resources) return printReview(terminal, stateDir);
      const { pending } = await new ServerClient(localAccess(stateDir)).v1.server.restore.$get();
      for (const { document } of pending?.findings ?? [])
        if (document)
          terminal.out(["---", ...linesOf(await yamlText({ ...document, status: undefined })), ""]);
    });
  examples(command, "meshctl server review", "meshctl server review --resources > newer.yaml");
};

export const addServerConfirm: AddCommand = (server, { terminal }) => {
  const command = withStateDir(server.command("confirm"))
    .summary("make a restored server serve its hosts, or reinstate credentials")
    .description(
      "Accepts the findings of `meshctl server review`. Hosts then receive the server's configuration. The command fails if the findings have changed since that review.",
    )
    .argument("[id]", "id that the review printed")
    .option("--reinstate <credential...>", "suspended credentials to make valid again")
    .action(async (id, options) => {
      const { stateDir, reinstate = [] } = options;
      if (id === undefined && reinstate.length === 0)
        throw usage("name an id or --reinstate", "`meshctl server review` lists both");
      const review = await new ServerClient(localAccess(stateDir)).v1.server.restore.$post({
        json: {
          id,
          reinstate,
        },
      });
      if (id !== undefined) terminal.out("confirmed the restore: the server now serves its hosts");
      for (const name of reinstate) terminal.out(`reinstated ${name}`);
      await printSuspended(terminal, review);
    });
  examples(
    command,
    "meshctl server confirm 3f9a1c07be52",
    "meshctl server confirm --reinstate operator/alice oidc",
  );
};

export async function printReview(terminal: Terminal, stateDir: string): Promise<void> {
  const access = localAccess(stateDir);
  const review = await new ServerClient(access).v1.server.restore.$get();
  if (review.pending === undefined) {
    terminal.out("no restore is pending");
    return printSuspended(terminal, review);
  }
  const { id, restoredVersion, newestVersion, findings } = review.pending;
  terminal.out([
    `the backup has version ${restoredVersion}; hosts prove version ${newestVersion}`,
    "",
  ]);
  const rows = findings.map(({ subject, found, effect }) => [subject, found, effect]);
  const table = { columns: ["subject", "finding", "after the confirmation"], rows, empty: "" };
  terminal.out(rows.length > 0 ? await tableLines(table, terminal.isColour) : "no differences");
  await printSuspended(terminal, review);
  const where = stateDir === SERVER_STATE_DIR ? "" : ` --state-dir ${stateDir}`;
  terminal.out([
    "",
    "Hosts keep their configuration, and renew no certificate until you confirm.",
    "To repeat lost changes first, log in with the new token:",
    `  meshctl auth login ${access.server} --ca-sha256 ${caSha256Of(access)} --token-file ${join(stateDir, "operator-token")}`,
    "To accept these findings:",
    `  meshctl server confirm ${id}${where}`,
  ]);
}

async function printSuspended(terminal: Terminal, { suspended }: RestoreReview): Promise<void> {
  if (suspended.length === 0) return;
  const rows = suspended.map(({ name, detail }) => [name, detail]);
  const table = { columns: ["suspended credential", "detail"], rows, empty: "" };
  terminal.out(["", ...(await tableLines(table, terminal.isColour))]);
  terminal.out("If one was not revoked since the backup: meshctl server confirm --reinstate NAME");
}
