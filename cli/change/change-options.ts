// The options of the commands that change resources.

import { type Command, Option } from "commander";
import { duration } from "#agent/api/options/duration-type.ts";
import {
  contextOption,
  type OptionsOf,
  outputOption,
  parser,
} from "#cli/client/command-context.ts";
import { collectRisks, RISK_NAMES } from "./risks.ts";

/** `stageDuration` and `wait` are in milliseconds. */
export type ChangeOptions = OptionsOf<typeof withChangeOptions>;

/** Replies to a prompt in advance. It never overrides a check: that is `--force`. */
export const yesOption = () => new Option("-y, --yes", "confirm the change without a prompt");

export const withChangeOptions = (command: Command) =>
  command
    .addOption(yesOption())
    .option(
      "--confirm <risks>",
      `confirm only these risks, separated by commas: ${RISK_NAMES.join(", ")}`,
      collectRisks,
    )
    .option("--dry-run", "validate on the server and show the changes, without storing them")
    .option(
      "--force",
      "store the change even if it breaks a PolicyTest, a writer's resource would exceed its role, or an agent cannot enforce it and would deny more traffic",
    )
    .option(
      "--stage-duration <duration>",
      "if the change needs stages, watch each for this long (default: the MeshConfig's, or 4s)",
      parser("--stage-duration", duration("2s", "10m")),
    )
    .addOption(
      new Option("--now", "store the change at once, without stages or evidence").conflicts(
        "stageDuration",
      ),
    )
    .option(
      "--no-prediction",
      "do not wait for the predicted effect on recorded calls, and skip the stages; needs a confirmation",
    )
    .option(
      "--wait [duration]",
      "wait until all running agents have applied the change, for at most this long (default: 30s)",
      parser("--wait", duration()),
    )
    .addOption(outputOption())
    .addOption(contextOption());
