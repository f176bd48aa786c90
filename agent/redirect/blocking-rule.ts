// Finds the firewall rule that drops the self-test's packets.
import type { Runner } from "#agent/os/process/exec.ts";

const TRACE_SECONDS = 1;
const TEXT_MAX = 200;

/**
 * Describes the rule as nft prints it. The caller must keep sending traced probes meanwhile. Returns
 * undefined if nftables drops none: it cannot trace legacy iptables.
 */
export async function findBlockingRule(runner: Runner): Promise<string | undefined> {
  const { stdout } = await runner.run(["timeout", `${TRACE_SECONDS}`, "nft", "monitor", "trace"]);
  const [, table, chain, rule = "policy drop"] =
    /^trace id \w+ (\w+ \S+) (\S+) (?:rule (.*) \(verdict drop\)|policy drop)/m.exec(stdout) ?? [];
  const text = rule.replace(/counter packets \d+ bytes \d+ /, "").slice(0, TEXT_MAX);
  return table && `chain ${chain} of table ${table} has \`${text}\``;
}
