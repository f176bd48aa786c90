import { usage } from "../../base/failure.ts";
import type { AddCommand } from "../../client/command-context.ts";
import { agentHelp, checkAgentConfig, parseAgentOptions } from "../../options/agent-options.ts";

/**
 * main.ts starts `meshctl agent` without loading this. It is registered here for --help and
 * completion.
 */
export const addAgent: AddCommand = (program, { terminal, programs }) => {
  program
    .command("agent")
    .summary("run this host's agent")
    .helpOption(false)
    .allowUnknownOption()
    .argument("[options...]")
    .action(async (args: string[]) => {
      const [first, file] = args;
      if (args.includes("--help") || args.includes("-h")) terminal.out(agentHelp());
      else if (first === "--check-config") {
        if (file === undefined || args.length > 2)
          throw usage("--check-config FILE stands alone", "meshctl agent --check-config FILE");
        checkAgentConfig(file);
        terminal.out(`${file} is a valid file of options`);
      } else await programs.agent(parseAgentOptions(args));
    });
};
