// The `meshctl policy` commands, which work on authorization policies as a whole.
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { addPolicySuggest } from "./policy-suggest.ts";
import { addPolicyTest } from "./policy-test.ts";

const SUBCOMMANDS: readonly AddCommand[] = [addPolicySuggest, addPolicyTest];

export const addPolicy: AddCommand = (program, cli) => {
  const policy = program
    .command("policy")
    .summary("manage authorization policies")
    .description("Tests authorization policies, and suggests policies for recorded traffic.");
  for (const add of SUBCOMMANDS) add(policy, cli);
  examples(policy, "meshctl policy test -f mesh/ -R");
};
