// Implements `meshctl host members`: lists the gossip pool as the config server or the local agent sees
// it.
import {
  type MemberReport,
  type MembersResponse,
  wrongClockOf,
} from "#agent/api/session/gossip.ts";
import { EXIT_FAILED } from "#cli/base/failure.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { adminOf, adminOption, agentOption, usesAgent } from "#cli/client/local-agent.ts";
import { examples } from "#cli/help/help.ts";
import { clockSkewText, print, shortDuration, type Table } from "#cli/output/output.ts";

export const addMembers: AddCommand = (program, cli) => {
  const command = program
    .command("members")
    .summary("list the gossip members and their health")
    .description(
      "Lists the gossip members as the config server sees them. With --agent, it shows the view of this host's agent, which its load balancers use. That is also the default on a meshed host without a context. Exits with 1 if a member is down.",
    )
    .addOption(agentOption())
    .addOption(adminOption())
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const response = usesAgent(cli, options)
        ? await adminOf(cli, options).members()
        : await clientOf(cli, options).v1.members.$get();
      if (response.members.some(({ isDown }) => isDown)) cli.setExitCode(EXIT_FAILED);
      await print(cli.terminal, options.output, response, () =>
        membersTable(response, cli.terminal.nowMs()),
      );
      if (response.unlisted !== undefined)
        cli.terminal.err(
          `${response.unlisted} more members are not shown: in a large pool an agent talks to only a few. On an operator's machine, \`meshctl host members\` lists all.`,
        );
    });
  examples(
    command,
    "meshctl host members",
    "meshctl host members -o json",
    "meshctl host members --agent",
  );
};

function membersTable({ observer, members }: MembersResponse, nowMs: number): Table {
  return {
    columns: ["member", "address", "state", "since", "round trip", `traffic from ${observer}`],
    rows: members.map((member) => [
      member.name,
      member.address,
      member.status,
      member.sinceMs === undefined ? "-" : shortDuration(nowMs - member.sinceMs),
      member.rttMs === undefined ? "-" : `${member.rttMs} ms`,
      trafficOf(member),
    ]),
    empty: `${observer} knows no other member: check that another host has joined, and that port 15946 is open for UDP and TCP`,
  };
}

function trafficOf(member: MemberReport): string {
  const clockAheadMs = wrongClockOf(member);
  if (clockAheadMs !== undefined) return `NO: ${clockSkewText(clockAheadMs)}`;
  return member.isDown ? "NO" : member.status === "unknown" ? "yes, no gossip received" : "yes";
}
