// Implements `meshctl redirect`: plans, applies, compares and removes this host's redirect rules.
import { parseDuration } from "../../../agent/api/schema/duration.ts";
import { CommandFailure, EXIT_FAILED, usage } from "../../base/failure.ts";
import type { AddCommand, CommandContext } from "../../client/command-context.ts";
import { agentOptionLines, parseAgentOptions } from "../../options/agent-options.ts";
import type { RedirectVerb } from "../../options/programs.ts";

const VERBS: readonly { readonly verb: RedirectVerb; readonly prose: string }[] = [
  {
    verb: "plan",
    prose: "print the rules, sets and routes that this host should have; change nothing",
  },
  { verb: "apply", prose: "make it so: all of it or nothing" },
  { verb: "status", prose: "compare the host with the plan; exit code 1 if they differ" },
  { verb: "remove", prose: "take away everything of ours, and nothing else" },
  { verb: "confirm", prose: "keep the change that waits for a confirmation" },
  { verb: "undo", prose: "undo the change that waits for a confirmation, now" },
  { verb: "watchdog", prose: "undo an unconfirmed change at its deadline; `apply` starts this" },
];
const CONFIRM_WITHIN = "--confirm-within";
const WITHIN_MIN_MS = 5_000;
const WITHIN_MAX_MS = 3_600_000;

export const addRedirect: AddCommand = (program, cli) => {
  const redirect = program
    .command("redirect")
    .description(
      "This host's redirect rules. The agent keeps them itself; this is to look, and for repairs.",
    );
  for (const { verb, prose } of VERBS) {
    redirect
      .command(verb)
      .description(prose)
      .helpOption(false)
      .allowUnknownOption()
      .argument("[options...]")
      .action((args: string[]) =>
        args.includes("--help") || args.includes("-h")
          ? cli.terminal.out(helpOf(verb, prose))
          : run(cli, verb, args),
      );
  }
};

/**
 * The options that matter here. All other agent options are accepted too, so that the agent's
 * command line can be pasted.
 */
const FINDS_AGENT = ["config", "state-dir"];
const SHAPES_RULES = [
  ...FINDS_AGENT,
  ...["redirect", "mode", "no-dns", "exclude-uid", "exclude-cidr", "exclude-port"],
];

const helpOf = (verb: RedirectVerb, prose: string): string =>
  [
    `Usage: meshctl redirect ${verb} [options]`,
    "",
    `${prose}. Give the options that the agent runs with.`,
    "",
    "Options:",
    ...(verb === "apply"
      ? [
          `  ${"--boot".padEnd(28)} the host's network is not up yet: reckon with IPv6 addresses to come`,
          `  ${`${CONFIRM_WITHIN} <duration>`.padEnd(28)} undo the change after this time (5s to 1h) or at a reboot, unless \`meshctl redirect confirm\` ran`,
        ]
      : []),
    ...agentOptionLines(["plan", "apply", "status"].includes(verb) ? SHAPES_RULES : FINDS_AGENT),
    "",
    "Examples:",
    `  meshctl redirect ${verb}`,
    ...(verb === "apply" ? [`  meshctl redirect apply ${CONFIRM_WITHIN} 60s`] : []),
    `  meshctl redirect ${verb} --state-dir /srv/ironmesh`,
  ].join("\n");

function takeConfirmWithin(given: readonly string[]): {
  readonly confirmWithinMs?: number;
  readonly rest: readonly string[];
} {
  const args = given.flatMap((arg) =>
    arg.startsWith(`${CONFIRM_WITHIN}=`) ? arg.split("=", 2) : [arg],
  );
  const at = args.indexOf(CONFIRM_WITHIN);
  if (at < 0) return { rest: args };
  const parsed = parseDuration(args[at + 1] ?? "");
  if (!parsed.ok || parsed.value < WITHIN_MIN_MS || parsed.value > WITHIN_MAX_MS)
    throw usage(`${CONFIRM_WITHIN} must be a duration from 5s to 1h`, `${CONFIRM_WITHIN} 60s`);
  return { confirmWithinMs: parsed.value, rest: args.toSpliced(at, 2) };
}

async function run(
  { terminal, programs, setExitCode }: CommandContext,
  verb: RedirectVerb,
  args: readonly string[],
): Promise<void> {
  const isBoot = verb === "apply" && args.includes("--boot");
  const { confirmWithinMs, rest } = verb === "apply" ? takeConfirmWithin(args) : { rest: args };
  if (isBoot && confirmWithinMs !== undefined)
    throw usage(`--boot and ${CONFIRM_WITHIN} exclude each other`, "leave out --boot");
  const options = parseAgentOptions(isBoot ? rest.filter((arg) => arg !== "--boot") : rest);
  if (options.redirect === "none")
    throw usage("--redirect none: there is nothing to do", "give auto, iptables or nft");
  const outcome = await programs.redirect(verb, options, { isBoot, confirmWithinMs });
  switch (outcome.is) {
    case "failed":
      throw new CommandFailure(outcome.reason);
    case "done":
      terminal.out(outcome.text.trimEnd());
      for (const line of outcome.warnings ?? []) terminal.out(`warning: ${line}`);
      return;
    case "differences":
      for (const line of outcome.lines) terminal.out(line);
      setExitCode(EXIT_FAILED);
  }
}
