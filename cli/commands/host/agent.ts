// `meshctl agent`: runs this host's agent, or checks its options.
import { usage } from "#cli/base/failure.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples, withRawOptions } from "#cli/help/help.ts";
import { agentOptionHelp, parseAgentOptions } from "#cli/options/agent-options.ts";

/**
 * main.ts starts `meshctl agent` without loading this. It is registered here for --help and
 * completion.
 */
export const addAgent: AddCommand = (program, { terminal, programs }) => {
  const command = program
    .command("agent")
    .summary("run this host's agent")
    .description(
      "Runs the agent in the foreground until it receives SIGTERM or SIGINT. The host must have joined with `meshctl join`, which normally installs the agent as a systemd service.",
    );
  withRawOptions(command, [
    ...agentOptionHelp(),
    ["--check-config <file>", "validate a configuration file, then exit"],
  ]).action(async (args) => {
    const [first, file] = args;
    if (first === "--check-config") {
      if (file === undefined || args.length > 2)
        throw usage("--check-config FILE stands alone", "meshctl agent --check-config FILE");
      parseAgentOptions(["--config", file]);
      terminal.out(`${file} is a valid file of options`);
    } else await programs.agent(parseAgentOptions(args));
  });
  examples(
    command,
    "meshctl agent",
    "meshctl agent --config /etc/ironmesh/agent.conf",
    "meshctl agent --access-log errors --metrics 10.0.0.5:15020",
  );
};
