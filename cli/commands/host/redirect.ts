// Implements `meshctl host redirect`: plans, applies, compares and removes this host's redirect rules.

import { duration } from "#agent/api/options/duration-type.ts";
import { readText } from "#agent/io/host-files.ts";
import type { RedirectVerb } from "#agent/redirect/auto-revert.ts";
import { CommandFailure, EXIT_FAILED, usage } from "#cli/base/failure.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import { type AddCommand, type CommandContext, parser } from "#cli/client/command-context.ts";
import { examples, withRawOptions } from "#cli/help/help.ts";
import { cleanSavedFirewalls } from "#cli/host/saved-firewall.ts";
import { agentOptionHelp, parseAgentOptions } from "#cli/options/agent-options.ts";
import { orInstalledConfig } from "#cli/service/agent-args.ts";
import { AGENT_CONFIG } from "#cli/service/unit-files.ts";

const VERBS: readonly { readonly verb: RedirectVerb; readonly prose: string }[] = [
  { verb: "plan", prose: "print the rules, sets and routes that this host should have" },
  { verb: "apply", prose: "install the planned rules atomically" },
  { verb: "status", prose: "compare the rules with the plan; exit with 1 if they differ" },
  { verb: "remove", prose: "remove all of Ironmesh's rules, sets and routes" },
  { verb: "confirm", prose: "keep a change that awaits confirmation" },
  { verb: "undo", prose: "revert a change that awaits confirmation" },
  { verb: "watchdog", prose: "revert an unconfirmed change at its deadline (internal)" },
];
/** The other verbs must work even if the agent's configuration file is invalid. */
const USES_PLAN: readonly RedirectVerb[] = ["plan", "apply", "status"];
const CONFIRM_WITHIN = "--confirm-within";

export const addRedirect: AddCommand = (program, cli) => {
  const redirect = program
    .command("redirect")
    .summary("inspect or repair this host's firewall redirect rules")
    .description(
      `The redirect rules send the workloads' traffic to the agent. The agent maintains them, so you need these commands only for inspection and repair. Without options of the agent, plan, apply and status read them from ${AGENT_CONFIG}.`,
    );
  for (const { verb, prose } of VERBS) {
    const command = redirect.command(verb, { hidden: verb === "watchdog" }).summary(prose);
    withRawOptions(command, [
      ...(verb === "apply" ? APPLY_OPTIONS : []),
      ...agentOptionHelp(USES_PLAN.includes(verb) ? SHAPES_RULES : FINDS_AGENT),
    ]).action((args) => run(cli, verb, args));
    examples(
      command,
      `meshctl host redirect ${verb}`,
      ...(verb === "apply" ? [`meshctl host redirect apply ${CONFIRM_WITHIN} 60s`] : []),
    );
  }
  const cleanSaved = redirect
    .command("clean-saved")
    .summary("remove Ironmesh's rules from the host's saved firewall")
    .argument(
      "[file...]",
      "output of `nft list ruleset` or `iptables-save` (default: the usual files in /etc)",
    )
    .action(async (files) => {
      const unread = files.find((file) => readText(file) === undefined);
      if (unread !== undefined) throw new CommandFailure(`cannot read ${unread}`);
      for (const file of await cleanSavedFirewalls(
        cli.terminal,
        files.length > 0 ? files : undefined,
      ))
        cli.terminal.out(`removed the mesh's rules from ${file}`);
    });
  examples(cleanSaved, "meshctl host redirect clean-saved");
};

/**
 * The options that matter here. All other agent options are accepted too, so that the agent's
 * command line can be pasted.
 */
const FINDS_AGENT = ["config", "state-dir"];
const SHAPES_RULES = [
  ...FINDS_AGENT,
  ...["redirect", "mode", "no-dns", "exclude-uid", "exclude-cidr", "exclude-port"],
  "default-deny-ports",
];

const APPLY_OPTIONS = [
  ["--boot", "run before the network is up, and expect IPv6 addresses to appear later"],
  [
    `${CONFIRM_WITHIN} <duration>`,
    "revert the change after this time (5s to 1h) or at a reboot, unless you run `meshctl host redirect confirm`",
  ],
] as const;

function takeConfirmWithin(given: readonly string[]): {
  readonly confirmWithinMs?: number;
  readonly rest: readonly string[];
} {
  const args = given.flatMap((arg) =>
    arg.startsWith(`${CONFIRM_WITHIN}=`) ? arg.split("=", 2) : [arg],
  );
  const at = args.indexOf(CONFIRM_WITHIN);
  if (at < 0) return { rest: args };
  const confirmWithinMs = parser(CONFIRM_WITHIN, duration("5s", "1h"))(args[at + 1] ?? "");
  return { confirmWithinMs, rest: args.toSpliced(at, 2) };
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
  const typed = isBoot ? rest.filter((arg) => arg !== "--boot") : rest;
  const options = parseAgentOptions(USES_PLAN.includes(verb) ? orInstalledConfig(typed) : typed);
  if (options.redirect === "none")
    throw usage("--redirect none: there is nothing to do", "give auto, iptables or nft");
  const outcome = await programs.redirect(verb, options, { isBoot, confirmWithinMs });
  switch (outcome.is) {
    case "failed":
      throw new CommandFailure(linesOf(outcome.reason));
    case "done":
      terminal.out(linesOf(outcome.text));
      for (const line of outcome.warnings ?? []) terminal.out(`warning: ${line}`);
      return;
    case "differences":
      for (const line of outcome.lines) terminal.out(line);
      setExitCode(EXIT_FAILED);
  }
}
