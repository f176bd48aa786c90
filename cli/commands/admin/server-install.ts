// Implements `meshctl server install`: installs and starts the config server as a systemd service.
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { SERVER_STATE_DIR } from "#agent/api/options/server-options.ts";
import { usage } from "#cli/base/failure.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { addServerOptions, readServerOptions, typedOptions } from "#cli/options/server-options.ts";
import { installServer } from "#cli/service/install-server.ts";
import { SERVER_CONFIG } from "#cli/service/unit-files.ts";

export const addServerInstall: AddCommand = (server, cli) => {
  const { terminal } = cli;
  const command = addServerOptions(server.command("install"))
    .summary("install and start the config server as a systemd service")
    .description(
      `Installs this executable, the server's unit and its user, writes the given options to ${SERVER_CONFIG}, and starts the server. It needs root and systemd. Run it again after an upgrade.`,
    )
    .action(async (_, own) => {
      const {
        stateDir,
        isNewEpoch,
        consul,
        optionLines = [],
      } = await readServerOptions(cli, typedOptions(own));
      if (stateDir !== SERVER_STATE_DIR)
        throw usage(
          `the service keeps its state in ${SERVER_STATE_DIR}`,
          `move the contents of ${stateDir} there, then omit --state-dir`,
        );
      if (isNewEpoch === true)
        throw usage(
          "--new-epoch is for one start, not for a service",
          `stop the service, run \`meshctl server --config ${SERVER_CONFIG} --new-epoch\` until it has started, then start the service`,
        );
      const url = installServer(optionLines, consul);
      terminal.out(`the config server runs at ${url}, and starts at every boot`);
      const token = join(SERVER_STATE_DIR, "operator-token");
      if (!existsSync(token)) return; // operators have tokens of their own by now
      const hash = readFileSync(join(SERVER_STATE_DIR, "ca-sha256"), "utf8").trim();
      terminal.err([
        "next, here as root:",
        `  meshctl auth login ${url} --ca-sha256 ${hash} --token-file ${token}`,
      ]);
    });
  examples(
    command,
    "meshctl server install",
    "meshctl server install --advertise mesh-1.example.com",
    "meshctl server install --registry consul --consul-address https://consul:8501",
  );
};
