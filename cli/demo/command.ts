// Parses the options of `meshctl demo`. session.ts runs it.
import { Command, Option } from "commander";
import { ownCommand } from "#agent/io/own-command.ts";
import { servePart } from "./parts/parts.ts";
import { runSession } from "./session.ts";
import { tour } from "./tour.ts";

/** Adds the options that `meshctl demo` shares with the check in test/demo/. */
export const addDemoOptions = (command: Command) =>
  command
    .addOption(
      new Option("--registry <where>", "the store for the mesh's state")
        .choices(["embedded", "consul"])
        .default("embedded"),
    )
    .addOption(
      new Option("--runtime <name>", "the runtime of the config server and the agents")
        .choices(["bun", "deno", "mixed"])
        .default("bun"),
    )
    .option("--keep", "after a failure leave everything running, until Ctrl-C");

/** `args` are the arguments after `meshctl demo`. Resolves to the exit code. */
export async function demo(args: readonly string[]): Promise<number> {
  let code = 0;
  const command = addDemoOptions(new Command("meshctl demo"))
    .description(
      "Run five hosts, a bookstore and a mesh on this machine (Linux), until Ctrl-C. Without root the hosts are loopback addresses.",
    )
    .addHelpText("after", "\nExamples:\n  meshctl demo\n  meshctl demo --registry consul")
    .action(async ({ keep = false, registry, runtime }) => {
      code = await runSession({
        meshctl: ownCommand(),
        isCheck: false,
        needsConsul: registry === "consul",
        registry,
        runtime,
        keepsFailed: keep,
        run: (makeDemo, progress, interrupted) => tour(makeDemo(registry), progress, interrupted),
      });
    });
  command
    .command("part <name> <input>", { hidden: true })
    .action((name, input) => servePart(name, input));
  await command.parseAsync([...args], { from: "user" });
  return code;
}
