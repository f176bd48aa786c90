// The options of `meshctl demo`, which its unattended check shares.
import { type Command, Option } from "commander";

/** Adds the options that `meshctl demo` shares with the check in test/demo/. */
export const addDemoOptions = (command: Command) =>
  command
    .addOption(
      new Option("--registry <where>", "store for the mesh's state")
        .choices(["embedded", "consul"])
        .default("embedded"),
    )
    .addOption(
      new Option("--runtime <name>", "runtime of the config server and the agents")
        .choices(["bun", "deno", "mixed"])
        .default("bun"),
    )
    .option("--keep", "after a failure, leave everything running until Ctrl-C");
