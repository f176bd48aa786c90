// Implements `meshctl server list`: shows the mesh's config servers.
import type { ListedServer } from "#agent/api/operator/servers.ts";
import { EXIT_FAILED } from "#cli/base/failure.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration } from "#cli/output/output.ts";

export const addServerList: AddCommand = (server, cli) => {
  const command = server
    .command("list")
    .summary("list the mesh's config servers")
    .description(
      "Lists the running config servers, with their releases, configuration versions and numbers of connected hosts. A crashed server stays listed for up to 30 s. Exits with 1 if a listed server does not respond, or cannot store changes.",
    )
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { servers, missing } = await clientOf(cli, options).v1.servers.$get();
      await print(cli.terminal, options.output, { servers, missing }, () => ({
        columns: ["server", "state", "release", "version", "hosts", "uptime"],
        rows: servers.map(rowOf),
      }));
      const failures = servers.flatMap(({ urls, status }) =>
        status?.storeFailure === undefined ? [] : `${urls[0]}: ${status.storeFailure}`,
      );
      for (const text of [...failures, ...missing]) cli.terminal.err(`warning: ${text}`);
      if (failures.length + missing.length > 0) cli.setExitCode(EXIT_FAILED);
    });
  examples(command, "meshctl server list", "meshctl server list -o json");
};

function rowOf({ urls: [url = "-"], status }: ListedServer): string[] {
  if (status === undefined) return [url, "unknown", "-", "-", "-", "-"];
  return [
    url,
    status.storeFailure === undefined ? "ready" : "NOT READY",
    status.serverVersion,
    `${status.configVersion}`,
    `${status.connectedHosts}`,
    shortDuration(status.uptimeMs),
  ];
}
