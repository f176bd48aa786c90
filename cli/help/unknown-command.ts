// Rejects an unknown command. Commander would suggest only its siblings, or take it for an argument.
import { existsSync } from "node:fs";
import type { CommandUnknownOpts } from "commander";
import { suggest } from "#agent/api/schema/suggest.ts";
import { usage } from "#cli/base/failure.ts";
import { fullName } from "./help.ts";

/** Our commands, each with its names in kubectl, istioctl, linkerd and Argo Rollouts. */
const EQUIVALENTS = Object.entries({
  "apply -f FILE": ["create", "edit", "patch", "replace", "label", "annotate"],
  "resource validate": ["analyze", "lint", "rollout lint"],
  "resource schema": ["api-resources"],
  "resource undo": ["rollback", "rollout undo"],
  "rollout abort": ["rollback", "rollout undo"],
  "rollout promote": ["resume", "retry", "rollout resume", "rollout retry", "rollout restart"],
  "rollout status": ["rollout get", "rollout list"],
  "auth audit": ["events", "rollout history"],
  "auth context": ["config use-context", "config get-contexts", "config current-context"],
  status: ["proxy-status", "ps", "cluster-info"],
  config: ["proxy-config", "pc", "diagnostics"],
  check: ["precheck", "verify-install"],
  adopt: ["inject", "kube-inject"],
  explain: ["authz"],
  dashboard: ["viz"],
  "cluster partner": ["federation", "federate", "peering", "multicluster"],
});

/** A group of at most two commands is suggested as those commands. */
const choicesOf = (command: CommandUnknownOpts): readonly CommandUnknownOpts[] =>
  [1, 2].includes(command.commands.length) ? command.commands : [command];

/** `all` are the commands at every depth. Throws a usage error. */
export function requireKnownCommand(
  parent: CommandUnknownOpts,
  [word = "", ...rest]: readonly string[],
  all: readonly CommandUnknownOpts[],
): void {
  if (parent.commands.length === 0 || !/^[a-z][a-z-]*$/.test(word)) return;
  const child = parent.commands.find((command) =>
    [command.name(), ...command.aliases()].includes(word),
  );
  if (child !== undefined) {
    requireKnownCommand(child, rest, all);
    return;
  }
  const near = suggest(
    word,
    parent.commands.map((command) => command.name()),
  );
  // `adopt` also takes files.
  if (parent.registeredArguments.length > 0 && (near === undefined || existsSync(word))) return;
  const prefix = fullName(parent);
  const nested = all
    .filter((command) => command.name() === word)
    .filter((command) => fullName(command).startsWith(prefix));
  const subcommands = nested
    .flatMap(({ commands }) => commands)
    .filter((command) => command.name() === rest[0]);
  const candidates = subcommands.length > 0 ? subcommands : nested.flatMap(choicesOf);
  const typed = `${prefix} ${word}`.replace("meshctl ", "");
  const ours = EQUIVALENTS.filter(([, theirs]) => theirs.includes(typed));
  const names = [...ours.map(([name]) => `meshctl ${name}`), ...candidates.map(fullName)];
  const meant = names.length > 0 ? `\`${names.join("` or `")}\`` : near;
  throw usage(
    `unknown command '${word}'`,
    meant === undefined ? `\`${prefix} --help\` lists the commands` : `Did you mean ${meant}?`,
  );
}
