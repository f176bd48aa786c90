// `npm start -- --check`: starts the demo from dist/meshctl and runs its end-to-end check. The executable does not contain the check.
import { resolve } from "node:path";
import { Command, InvalidArgumentError, Option } from "commander";
import { addDemoOptions } from "#cli/demo/options.ts";
import { runSession } from "#cli/demo/session.ts";
import { runChecks, STEP_NUMBERS } from "./checks/run-checks.ts";

function parseParts(text: string): readonly number[] {
  const parts = text.split(",").map(Number);
  if (parts.some((part) => !STEP_NUMBERS.includes(part)))
    throw new InvalidArgumentError(`Expected ${STEP_NUMBERS.join(", ")}, as in --part 2,3.`);
  return parts;
}

const parseUpTo =
  (most: number) =>
  (text: string): number => {
    const number = Number(text);
    if (!(Number.isInteger(number) && number >= 1 && number <= most))
      throw new InvalidArgumentError(`Expected a whole number from 1 to ${most}.`);
    return number;
  };

const command = addDemoOptions(new Command("npm start -- --check"))
  .description("Run the demo unattended and print one line for each step.")
  .addOption(
    new Option("--part <n[,m]>", `only these steps (${STEP_NUMBERS.join(", ")})`).argParser(
      parseParts,
    ),
  )
  .addOption(
    new Option("--hang-ups <n>", "the number of connections that close at once in step 5")
      .argParser(parseUpTo(100_000))
      .default(500),
  )
  .addOption(
    new Option("--power-losses <n>", "the number of power losses in step 6")
      .argParser(parseUpTo(100))
      .default(1),
  )
  .addOption(
    new Option("--consul-away <seconds>", "the duration of the Consul outage in step 12")
      .argParser(parseUpTo(600))
      .default(1),
  );
const args = command.parse().opts();
const { registry, runtime } = args;
const effort = {
  hangUps: args.hangUps,
  powerLosses: args.powerLosses,
  consulOutageSeconds: args.consulAway,
};
const parts =
  args.part ?? (registry === "consul" ? STEP_NUMBERS.filter((n) => n !== 12) : STEP_NUMBERS);
process.exit(
  await runSession({
    meshctl: [resolve(import.meta.dir, "../../dist/meshctl")],
    isCheck: true,
    needsConsul: registry === "consul",
    registry,
    runtime,
    keepsFailed: args.keep ?? false,
    run: (makeDemo, progress) => runChecks(makeDemo, progress, { registry, parts, effort }),
  }),
);
