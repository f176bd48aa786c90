// `meshctl demo`: starts a demo mesh on this machine (cli/demo/).
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples, withRawOptions } from "#cli/help/help.ts";

/** The demo parses its own options, and is loaded only when it runs. */
export const addDemo: AddCommand = (program, { setExitCode }) => {
  const command = program
    .command("demo")
    .summary("run a demo mesh on this machine")
    .description(
      "Runs a config server, five hosts and a bookstore app on this Linux machine, until Ctrl-C. Without root, the hosts are loopback addresses.",
    );
  withRawOptions(command, [
    ["--registry <where>", "store for the mesh's state: embedded or consul (default: embedded)"],
    [
      "--runtime <name>",
      "runtime of the config server and the agents: bun, deno or mixed (default: bun)",
    ],
    ["--keep", "after a failure, leave everything running until Ctrl-C"],
  ]).action(async (args) => {
    const { demo } = await import("#cli/demo/command.ts");
    setExitCode(await demo(args));
  });
  examples(command, "meshctl demo", "meshctl demo --registry consul");
};
