// `meshctl host reconnect`: points the local agent at the new address of its config server.
import { CommandFailure } from "#cli/base/failure.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { adminOf, adminOption } from "#cli/client/local-agent.ts";
import { parseServerUrl } from "#cli/client/server-connection.ts";
import { examples } from "#cli/help/help.ts";

const WITHIN_MS = 10_000;
const POLL_INTERVAL_MS = 500;

export const addReconnect: AddCommand = (program, cli) => {
  const { terminal } = cli;
  const command = program
    .command("reconnect")
    .summary("set a new address of the config server on this host")
    .description(
      "Makes the agent store this address and connect to it. The server must belong to the same mesh. The host keeps its identity and its connections.",
    )
    .argument("<url>", "https URL of the config server")
    .addOption(adminOption())
    .action(async (text, options) => {
      const { origin } = parseServerUrl(text);
      const agent = adminOf(cli, options);
      await agent.reconnect(origin);
      const deadlineMs = terminal.nowMs() + WITHIN_MS;
      while (terminal.nowMs() < deadlineMs) {
        await terminal.sleep(POLL_INTERVAL_MS);
        const { url, isConnected } = (await agent.status()).server;
        if (isConnected && url === origin) return terminal.out(`connected to ${origin}`);
      }
      throw new CommandFailure(
        `the agent has stored ${origin}, but has no session there yet`,
        "a restored server first needs `meshctl server confirm`; otherwise run `meshctl check`",
      );
    });
  examples(command, "meshctl host reconnect https://mesh-2.example.com:15010");
};
