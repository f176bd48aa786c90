// `meshctl demo`: starts a demo mesh on this machine (cli/demo/).

import { ownCommand } from "#agent/io/own-command.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { addDemoOptions } from "#cli/demo/options.ts";
import { examples } from "#cli/help/help.ts";

/** The demo is loaded only when it runs. */
export const addDemo: AddCommand = (program, { setExitCode }) => {
  const command = addDemoOptions(program.command("demo"))
    .usage("[options]")
    .summary("run a demo mesh on this machine")
    .description(
      "Runs a config server, five hosts and a bookstore app on this Linux machine, until Ctrl-C. Without root, the hosts are loopback addresses.",
    )
    .action(async ({ keep = false, registry, runtime }) => {
      const { runSession } = await import("#cli/demo/session.ts");
      const { tour } = await import("#cli/demo/tour.ts");
      const exitCode = await runSession({
        meshctl: ownCommand(),
        isCheck: false,
        needsConsul: registry === "consul",
        registry,
        runtime,
        keepsFailed: keep,
        run: (makeDemo, progress, interrupted) => tour(makeDemo(registry), progress, interrupted),
      });
      setExitCode(exitCode);
    });
  command
    .command("part <name> <input>", { hidden: true })
    .action(async (name, input) =>
      (await import("#cli/demo/parts/parts.ts")).servePart(name, input),
    );
  examples(command, "meshctl demo", "meshctl demo --registry consul");
};
