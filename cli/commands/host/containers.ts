// `meshctl containers`: the privileged helper that reports this host's containers to the agent.
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";

/** Started by systemd when the agent connects to ironmesh-containers.socket. */
export const addContainers: AddCommand = (program, { terminal, programs }) => {
  const command = program
    .command("containers", { hidden: true })
    .summary("report this host's containers to the agent (internal)")
    .description(
      "Prints the names, addresses and cgroups of this host's containers, one line per change, until standard input closes. The agent starts it through ironmesh-containers.socket, because Docker and podman require root.",
    )
    .action(async () => {
      await programs.containers((line) => terminal.out(line));
      await terminal.readStdin();
    });
  examples(command, "sudo meshctl containers");
};
