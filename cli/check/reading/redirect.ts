// Compares the redirect rules with their plan, while the agent may be changing both.
import type { AgentStatus } from "#agent/api/session/admin.ts";
import type { RedirectOutcome } from "#agent/redirect/command.ts";
import type { Terminal } from "#cli/base/terminal.ts";

const RETRY_MS = 500;
const SETTLE_MAX_MS = 6_000;

/**
 * The plan comes from the version on disk, which the agent writes after it has changed the rules.
 * A problem therefore counts only if it lasts, or if no agent is maintaining the rules.
 */
export async function readSettledRedirect(
  compare: () => Promise<RedirectOutcome>,
  agent: Pick<AgentStatus["redirect"], "isApplied" | "hasFailed" | "problem"> | undefined,
  terminal: Pick<Terminal, "nowMs" | "sleep">,
): Promise<RedirectOutcome> {
  const isMaintained =
    agent !== undefined && (agent.isApplied ? !agent.hasFailed : agent.problem === undefined);
  const untilMs = terminal.nowMs() + SETTLE_MAX_MS;
  for (;;) {
    const outcome = await compare();
    if (outcome.is === "done" || !isMaintained || terminal.nowMs() >= untilMs) return outcome;
    await terminal.sleep(RETRY_MS);
  }
}
