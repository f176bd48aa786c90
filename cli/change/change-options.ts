// The options of the commands that change resources.
import type { Command } from "commander";
import { parseDuration } from "../../agent/api/schema/duration.ts";
import { usage } from "../base/failure.ts";
import type { OutputOptions, ServerOptions } from "../client/command-context.ts";

export interface ChangeOptions extends OutputOptions, ServerOptions {
  readonly dryRun?: true;
  readonly yes?: true;
  readonly force?: true;
  /** Timeout in milliseconds, or true for the default. */
  readonly wait?: number | true;
}

export const withChangeOptions = (command: Command): Command =>
  command
    .option("--dry-run", "validate on the server and show the changes, without storing them")
    .option(
      "-y, --yes",
      "confirm a change that prunes resources, opens workloads or breaks live calls",
    )
    .option(
      "--force",
      "store the change even if it breaks a PolicyTest, a writer's resource would exceed its role, or an agent cannot enforce it and would deny more traffic",
    )
    .option(
      "--wait [duration]",
      "wait until all connected agents have applied the change, for at most this long (default: 30s)",
      parseWait,
    );

function parseWait(text: string): number {
  const parsed = parseDuration(text);
  if (!parsed.ok) throw usage(`--wait ${parsed.error}`);
  return parsed.value;
}
