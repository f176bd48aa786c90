import { type AddCommand, examples } from "../../client/command-context.ts";

/** Started by systemd when the agent connects to ironmesh-containers.socket. */
export const addContainers: AddCommand = (program, { terminal, programs }) => {
  const command = program
    .command("containers")
    .summary("tell the agent which containers run on this host")
    .description(
      "Writes names, addresses and cgroups of this host's containers, a line for each change, until standard input ends. Docker and podman answer root alone.",
    )
    .action(async () => {
      await programs.containers((line) => terminal.out(line));
      await terminal.readStdin();
    });
  examples(command, "sudo meshctl containers");
};
