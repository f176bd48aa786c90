// `meshctl host renew`: makes the local agent renew its keys and certificates now.
import type { AgentCertificate } from "#agent/api/session/admin.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { adminOf, adminOption } from "#cli/client/local-agent.ts";
import { examples } from "#cli/help/help.ts";

const WITHIN_MS = 15_000;
const POLL_INTERVAL_MS = 50;

/**
 * `meshctl host renew`: renews the keys and certificates of this host and its workloads ahead of
 * schedule.
 */
export const addRenew: AddCommand = (program, cli) => {
  const { terminal } = cli;
  const command = program
    .command("renew")
    .summary("renew this host's keys and certificates now")
    .description(
      "Renews the certificates of this host and its workloads, with new keys. Use it after a suspected key leak, or after restoring the server. The agent otherwise renews each certificate after 12 hours, or half of a shorter lifetime. Open connections stay open.",
    )
    .addOption(adminOption())
    .action(async (options) => {
      const agent = adminOf(cli, options);
      const before = new Map((await agent.certificates()).map(keyed));
      await agent.renew();
      const deadline = terminal.nowMs() + WITHIN_MS;
      for (;;) {
        const now = await agent.certificates();
        const old = now.filter((one) => before.get(one.identity) === one.issuedAtMs);
        if (old.length === 0) {
          terminal.out(`${now.length} certificates renewed`);
          return;
        }
        if (terminal.nowMs() > deadline)
          throw new CommandFailure(
            `${old.length} of ${now.length} certificates are not renewed yet: ${old.map(({ identity }) => identity).join(", ")}`,
            "the agent keeps retrying and logs the reason; `meshctl status --agent` shows whether it reaches its server",
          );
        await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
      }
    });
  examples(command, "meshctl host renew", "meshctl host renew --admin /srv/ironmesh/admin.sock");
};

const keyed = (one: AgentCertificate): readonly [string, number] => [one.identity, one.issuedAtMs];
