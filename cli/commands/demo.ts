import type { AddCommand } from "../client/command-context.ts";

/** The demo has options of its own and is loaded only when it is asked for. */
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
