// Implements `meshctl host rule` and `meshctl host machine`: the rules by which hosts join without
// a token, and the machines that those have admitted.

import { Option } from "commander";
import { isMachineId } from "#agent/api/operator/join-rules.ts";
import { claimsText, isPipelineName } from "#agent/api/operator/pipelines.ts";
import { wholeNumber } from "#agent/api/options/option-table.ts";
import { JOIN_METHODS } from "#agent/api/session/attestation.ts";
import { labelsText } from "#agent/api/summary.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { usage } from "#cli/base/failure.ts";
import { sendConfirmed, withConfirmOptions } from "#cli/change/broken-calls.ts";
import {
  type AddCommand,
  clientOf,
  collect,
  contextOption,
  outputOption,
  parser,
} from "#cli/client/command-context.ts";
import { reportConfirmations } from "#cli/client/confirmations.ts";
import { flag } from "#cli/client/typed-routes.ts";
import { addLabel, parseSeconds } from "#cli/commands/host-settings.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";
import { parseClaims } from "./pipeline.ts";
import { parseAccount } from "./token-create.ts";

const CLAIMS_CHARS_MAX = 120;

export const addJoinRule: AddCommand = (host, cli) => {
  const rule = host
    .command("rule")
    .summary("manage the rules by which machines join without a token");
  for (const add of [addSet, addList, addRemove]) add(rule, cli);
  const machine = host.command("machine").summary("list, reset and block machines of join rules");
  for (const add of [addMachineList, addMachineChanges]) add(machine, cli);
};

function parseName(text: string): string {
  if (isPipelineName(text)) return text;
  throw usage(`${JSON.stringify(text)} is not a valid rule name`, "use a-z, 0-9 and -");
}

const addSet: AddCommand = (rule, cli) => {
  const command = rule
    .command("set")
    .summary("create or replace a join rule")
    .description(
      "Admits the machines whose evidence has all these claims into a group. The rule must name an account, a project, a CA or keys. Hosts that have joined keep their labels and grants.",
    )
    .argument("<name>", "name of the rule", parseName)
    .addOption(
      new Option("--method <method>", "kind of evidence")
        .choices(JOIN_METHODS)
        .makeOptionMandatory(),
    )
    .option(
      "--claim <name=value>",
      "required claim; a value may start or end with *; repeatable, also for other values of one claim",
      collect,
    )
    .option("--issuer <url>", "issuer of the tokens, exactly as they name it")
    .option(
      "--ca-file <file>",
      "file with the CAs of the machines' certificates, or of the issuer's own",
    )
    .option("--account-claim <name>", "for oidc: claim that names your account (default: sub)")
    .option(
      "--machine-claim <name>",
      "for oidc: claim that differs for each machine (default: sub)",
    )
    .option("--group <name>", "group of the hosts (default: the rule's name)")
    .option("--names <pattern>", "pattern for the host names, with one * (default: GROUP-*)")
    .requiredOption(
      "--max-hosts <count>",
      "maximum number of the group's hosts at a time",
      parser("--max-hosts", wholeNumber(1, 10_000)),
    )
    .option("--from <cidr>", "accept only hosts from this address range; repeatable", collect)
    .option(
      "--service-account <namespace/account>",
      "service account to grant; repeatable",
      collect,
    )
    .option("--label <name=value>", "label of the hosts, for `hostSelector`; repeatable", addLabel)
    .option(
      "--remove-after <duration>",
      "remove a host after it has been disconnected for this long (default: never)",
      (text) => parseSeconds("--remove-after", text, "10s"),
    )
    .addOption(contextOption())
    .action(async (name, options) => {
      const { method, issuer, caFile, accountClaim, machineClaim, group = name } = options;
      const json = {
        ...{ method, issuer, accountClaim, machineClaim },
        claims: parseClaims(options.claim ?? []),
        ca: caFile && readBoundedText(caFile),
        names: options.names ?? `${group}-*`,
        group: { name: group, hostsMax: options.maxHosts, from: options.from },
        serviceAccounts: (options.serviceAccount ?? []).map(parseAccount),
        labels: options.label,
        removeAfterSeconds: options.removeAfter,
      };
      const route = clientOf(cli, options).v1["join-rules"][":name"];
      const { isChanged, servers, caSha256 } = await route.$put({ param: { name }, json });
      cli.terminal.out(`join rule ${name} ${isChanged ? "configured" : "unchanged"}`);
      const flags = servers.map((url) => `--server ${url}`).join(" ");
      cli.terminal.err(`next, on each machine: meshctl join ${flags} --ca-sha256 ${caSha256}`);
    });
  examples(
    command,
    "meshctl host rule set web --method aws --claim account=123456789012 --claim role=web --label role=web --service-account web --max-hosts 400 --remove-after 15m",
    "meshctl host rule set db --method ssh --ca-file host_ca.pub --claim 'name=*.db.example.com' --max-hosts 20",
  );
};

const addList: AddCommand = (rule, cli) => {
  const command = rule
    .command("list")
    .summary("list the join rules")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { rules } = await clientOf(cli, options).v1["join-rules"].$get();
      const clip = (text: string): string =>
        text.length > CLAIMS_CHARS_MAX ? `${text.slice(0, CLAIMS_CHARS_MAX)}...` : text || "-";
      await print(cli.terminal, options.output, rules, () => ({
        columns: ["rule", "method", "claims", "group", "labels", "service accounts", "made by"],
        rows: rules.map(({ group, ...one }) => [
          ...[
            one.name,
            [one.method, one.issuer ?? []].flat().join(" "),
            clip(claimsText(one.claims)),
          ],
          `${group.name}: ${group.hosts} of ${group.hostsMax} hosts`,
          ...[labelsText(one.labels), one.serviceAccounts.join(", ") || "-", one.createdBy],
        ]),
        empty: "there is no join rule: create one with `meshctl host rule set`",
      }));
    });
  examples(command, "meshctl host rule list");
};

const addRemove: AddCommand = (rule, cli) => {
  const command = rule
    .command("remove")
    .summary("remove a join rule")
    .argument("<name>", "name of the rule", parseName)
    .option("--remove-hosts", "also remove all hosts that joined by it, even if it is gone already")
    .addOption(contextOption())
    .action(async (name, options) => {
      const client = clientOf(cli, options);
      const { remaining = [], removed = [] } = await client.v1["join-rules"][":name"].$delete({
        param: { name },
        query: { removeHosts: flag(options.removeHosts) },
      });
      const { terminal } = cli;
      terminal.out([`removed join rule ${name}`, ...removed.map((host) => `removed ${host}`)]);
      if (removed.length > 0) await reportConfirmations(client, terminal);
      if (remaining.length > 0)
        terminal.err(
          `hosts that joined by it remain members (${remaining.length}). To remove them: meshctl host rule remove ${name} --remove-hosts`,
        );
    });
  examples(command, "meshctl host rule remove web");
};

const addMachineList: AddCommand = (machine, cli) => {
  const command = machine
    .command("list")
    .summary("list the machines that have joined by a rule")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { machines } = await clientOf(cli, options).v1.machines.$get();
      await print(cli.terminal, options.output, machines, () => ({
        columns: ["machine", "host", "state", "evidence"],
        rows: machines.map(({ id, host, state, evidence }) => [id, host, state, evidence]),
        empty: "no machine has joined by a rule",
      }));
    });
  examples(command, "meshctl host machine list");
};

const CHANGES = [
  ["reset", "remove a machine's host, and let the machine join anew", "may join again"],
  ["block", "remove a machine's host, and keep the machine out", "cannot join until you reset it"],
] as const;

const addMachineChanges: AddCommand = (machine, cli) => {
  for (const [verb, summary, outcome] of CHANGES) {
    const command = withConfirmOptions(machine.command(verb))
      .summary(summary)
      .argument("<machine>", "id from `meshctl host machine list`")
      .addOption(contextOption())
      .action(async (id, options) => {
        if (!isMachineId(id))
          throw usage("that is not a machine's id", "`meshctl host machine list` shows them");
        const client = clientOf(cli, options);
        const { removed } = await sendConfirmed(cli.terminal, options, (query) =>
          client.v1.machines[":id"][verb].$post({ param: { id }, query }),
        );
        cli.terminal.out([...removed.map((host) => `removed ${host}`), `${id} ${outcome}`]);
        if (removed.length > 0) await reportConfirmations(client, cli.terminal);
      });
    examples(command, `meshctl host machine ${verb} aws:123456789012:i-0a1b2c3d4e5f60718`);
  }
};
