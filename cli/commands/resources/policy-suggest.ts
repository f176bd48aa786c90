// Implements `meshctl policy suggest`: prints the least policies for the recorded calls as YAML.

import type { PolicySuggestion } from "#agent/api/operator/policy-suggestion.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print, yamlText } from "#cli/output/output.ts";
import { period } from "#cli/output/prediction-text.ts";

export const addPolicySuggest: AddCommand = (policy, cli) => {
  const command = policy
    .command("suggest")
    .summary("print the least policies for recorded calls, and unused rules")
    .description(
      "Prints one AuthorizationPolicy for each workload, which allows only the calls that its agents recorded and that are allowed now. Comments list the existing rules that no recorded call used. Paths and addresses need the tap role.",
    )
    .argument("[name]", "show only the workloads with this name, or behind this service")
    .option("-n, --namespace <name>", "show only workloads of this namespace")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (workload, options) => {
      const { terminal } = cli;
      const suggestion = await clientOf(cli, options).v1.policy.suggestion.$get({
        query: { namespace: options.namespace, workload },
      });
      for (const warning of suggestion.warnings) terminal.err(`warning: ${warning}`);
      if (options.output === "json") return print(terminal, "json", suggestion);
      for (const line of commentsOf(suggestion)) terminal.out(`# ${line}`);
      for (const policy of suggestion.policies)
        terminal.out(["---", ...linesOf(await yamlText(policy))]);
    });
  examples(command, "meshctl policy suggest", "meshctl policy suggest hello -n default");
};

const commentsOf = ({ overMs, unusedRules }: PolicySuggestion): string[] => [
  overMs === undefined
    ? "No call record was read."
    : `The records cover the last ${period(overMs)}. Calls outside this period are missing and would be denied.`,
  "ALLOW policies add up: delete the wider ones after you apply these.",
  ...unusedRules.map(
    ({ policy, action, rule }) =>
      `Unused: AuthorizationPolicy ${policy}, spec.rules[${rule}] (${action.toUpperCase()})`,
  ),
];
