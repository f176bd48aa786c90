import type { AddCommand } from "../client/command-context.ts";

/** The demo parses its own options, and is loaded only when it runs. */
export const addDemo: AddCommand = (program, { setExitCode }) => {
  program
    .command("demo")
    .summary("run a whole mesh on this machine to try it")
    .helpOption(false)
    .allowUnknownOption()
    .argument("[options...]")
    .action(async (args: string[]) => {
      const { demo } = await import("../demo/command.ts");
      setExitCode(await demo(args));
    });
};
