// Finds other programs' NAT rules that precede ours and could capture a connection first. The first
// matching translation wins. Also finds their rules that cannot recognize a program behind the agent.
import type { Firewall, NftChain, SavedChain, SavedTable } from "#cli/check/reading/firewall.ts";

export interface ConflictingRule {
  readonly where: string;
  readonly rule: string;
  readonly hint: string;
}

const OURS = "IRONMESH_";
/** The guard's tables have this name as a prefix. */
const OUR_TABLE = "inet ironmesh";
const HOOKS = ["OUTPUT", "PREROUTING"];
/** Targets that end NAT traversal. In a built-in chain, RETURN does too. */
const TERMINAL_TARGETS = ["REDIRECT", "DNAT", "ACCEPT", "TPROXY"];
/** Priority of our own chains in native nftables (agent/redirect/backends/nft.ts). */
const OUR_NAT_PRIORITY = -101;
const NFT_TERMINAL_VERDICTS = ["redirect", "dnat", "accept"];

export const conflictingRulesOf = ({ iptables, nft }: Firewall): readonly ConflictingRule[] => [
  ...iptables.filter(({ table }) => table === "nat").flatMap(inIptables),
  ...(nft.some(({ table }) => table === OUR_TABLE) ? inNft(nft) : []),
];

/** The first rule of another program that matches a socket's user, group or cgroup, with its place. */
export function ownerRuleOf({ iptables, nft }: Firewall): string | undefined {
  const saved = iptables.flatMap(({ program, table, chains }) =>
    chains.flatMap(({ name, rules }) =>
      rules
        .filter((rule) => / -m (owner|cgroup) /.test(` ${rule}`))
        .map((rule) => `${program} ${table} ${name} has \`${rule}\``),
    ),
  );
  const native = nft.flatMap(({ table, name, ownerRule }) =>
    ownerRule === undefined || table.startsWith(OUR_TABLE)
      ? []
      : `nft ${table} ${name} has \`${ownerRule}\``,
  );
  return [...saved, ...native].find((text) => !text.includes(OURS));
}

function inIptables({ program, table, chains }: SavedTable): readonly ConflictingRule[] {
  const entered = chains.filter(({ name, isBuiltIn }) => isBuiltIn && HOOKS.includes(name));
  return entered.flatMap(({ name, rules }) => {
    const at = rules.findIndex((rule) => targetOf(rule)?.startsWith(OURS) === true);
    return rules
      .slice(0, Math.max(0, at))
      .filter((rule) => targetOf(rule) === "RETURN" || terminates(rule, chains, new Set()))
      .map((rule) => ({
        where: `${program} ${table} ${name}`,
        rule,
        hint: `if nothing needs it: ${program} -t ${table} -D ${name} ${rule}`,
      }));
  });
}

export const targetOf = (rule: string): string | undefined => /(?:^| )-[jg] (\S+)/.exec(rule)?.[1];

function terminates(rule: string, chains: readonly SavedChain[], seen: Set<string>): boolean {
  const target = targetOf(rule);
  if (target === undefined || seen.has(target)) return false;
  if (TERMINAL_TARGETS.includes(target)) return true;
  seen.add(target);
  const called = chains.find(({ name }) => name === target);
  return called?.rules.some((one) => terminates(one, chains, seen)) ?? false;
}

function inNft(all: readonly NftChain[]): readonly ConflictingRule[] {
  return all
    .filter(
      ({ table, hook, type, priority = 0 }) =>
        !table.startsWith(OUR_TABLE) &&
        type === "nat" &&
        HOOKS.includes((hook ?? "").toUpperCase()) &&
        priority <= OUR_NAT_PRIORITY,
    )
    .filter((chain) => terminatesAnywhere(chain, all, new Set()))
    .map(({ table, name, hook, priority }) => ({
      where: `nft ${table} ${name}`,
      rule: `type nat hook ${hook} priority ${priority}`,
      hint: `nft list chain ${table} ${name} # if nothing needs it: nft delete chain ${table} ${name}`,
    }));
}

function terminatesAnywhere(chain: NftChain, all: readonly NftChain[], seen: Set<string>): boolean {
  if (chain.verdicts.some((verdict) => NFT_TERMINAL_VERDICTS.includes(verdict))) return true;
  seen.add(chain.name);
  return chain.calls.some((name) => {
    const called = all.find((one) => one.table === chain.table && one.name === name);
    return called !== undefined && !seen.has(name) && terminatesAnywhere(called, all, seen);
  });
}
