// Reads all of the host's firewall rules, from iptables-save and nft. Changes nothing.

import { err, ok, type Result } from "#agent/base/result.ts";
import { readText } from "#agent/io/host-files.ts";
import { type ListedTable, parseListing } from "#agent/io/nft-listing.ts";
import type { ExecResult } from "#agent/io/program.ts";
import { runProgram, TIMED_OUT } from "#agent/io/program.ts";
import { AS_ROOT, type NotChecked } from "#cli/host/finding.ts";

export interface SavedChain {
  readonly name: string;
  /** True for a built-in chain, such as OUTPUT. */
  readonly isBuiltIn: boolean;
  /** Without `-A CHAIN`. */
  readonly rules: readonly string[];
}
export interface SavedTable {
  /** The program that edits it: `iptables`, `ip6tables-legacy` and so on. */
  readonly program: string;
  readonly table: string;
  readonly chains: readonly SavedChain[];
}
export interface NftChain {
  /** `inet ironmesh` */
  readonly table: string;
  readonly name: string;
  readonly hook: string | undefined;
  readonly type: string | undefined;
  readonly priority: number | undefined;
  /**
   * Its rules' verdicts that end or redirect a packet's path. `calls` lists the chains that it
   * jumps to.
   */
  readonly verdicts: readonly string[];
  readonly calls: readonly string[];
  /** The first rule that matches a socket's user, group or cgroup. */
  readonly ownerRule?: string | undefined;
}
export interface Firewall {
  readonly iptables: readonly SavedTable[];
  readonly nft: readonly NftChain[];
}

export async function readFirewall(timeoutMs: number): Promise<Result<Firewall, NotChecked>> {
  const variants = ["nft", ...(hasLegacyTables() ? ["legacy"] : [])];
  const programs = variants.flatMap((variant) => [`iptables-${variant}`, `ip6tables-${variant}`]);
  const [nft, ...saved] = await Promise.all([
    runProgram(["nft", "-y", "list", "chains"], timeoutMs),
    ...programs.map((program) => runProgram([`${program}-save`], timeoutMs)),
  ]);
  const all = [nft, ...saved];
  if (all.every(({ code }) => code === 127)) return ok({ iptables: [], nft: [] });
  const refused = all.find(({ stderr }) =>
    /permitted|permission denied|must be root/i.test(stderr),
  );
  if (refused !== undefined) return err(AS_ROOT);
  const listed = nft.code === 127 ? ok([]) : tablesIn("nft list chains", nft);
  if (!listed.ok) return listed;
  const tables: ListedTable[] = [];
  for (const whole of await Promise.all(listed.value.map((one) => withRules(one, timeoutMs)))) {
    if (!whole.ok) return whole;
    tables.push(...whole.value);
  }
  return ok({
    nft: tables.flatMap(nftChainsOf),
    // A host without IPv6 may have no working ip6tables, so a failure counts as no rules.
    iptables: saved.flatMap(({ code, stdout }, i) =>
      code === 0 ? parseSaved(programs[i] ?? "", stdout) : [],
    ),
  });
}

/** No check reads their rules, and nft can take many seconds to print them (nft-outline.ts). */
const OUR_TABLES =
  /^inet ironmesh(_guard|_guard_copy|_names|_names_owned|_open_[0-9_]+|_trace_[0-9]+)?$/;

/** Lists a table again with its rules. Empty if the table was deleted meanwhile. */
async function withRules(
  table: ListedTable,
  timeoutMs: number,
): Promise<Result<readonly ListedTable[], NotChecked>> {
  if (OUR_TABLES.test(table.name)) return ok([table]);
  const [family = "", name = ""] = table.name.split(" ");
  const list = (...words: string[]) => runProgram(["nft", "-y", "-t", "list", ...words], timeoutMs);
  const ran = PLAIN_NAME.test(table.name) ? await list("table", family, name) : undefined;
  if (ran?.stderr.includes("No such file or directory")) return ok([]);
  if (ran !== undefined && !ran.stderr.includes("syntax error"))
    return tablesIn(`nft list table ${table.name}`, ran);
  // nft 1.0.6 accepts no quoted name, and no keyword such as `counter`.
  const all = tablesIn(`nft list ruleset ${family}`, await list("ruleset", family));
  return all.ok ? ok(all.value.filter((one) => one.name === table.name)) : all;
}

/** nft parses its arguments as a script, so no other name may be an argument. */
const PLAIN_NAME = /^\w+ [A-Za-z_][\w./-]*$/;

function tablesIn(command: string, ran: ExecResult): Result<readonly ListedTable[], NotChecked> {
  if (ran.code !== 0) return err(failed(command, ran));
  const listed = parseListing(ran.stdout);
  return listed.ok ? listed : err({ why: listed.error, hint: "run the check again" });
}

/**
 * Checked first, because running the legacy program would load its modules and create tables. Only
 * root can read the list.
 */
const hasLegacyTables = (): boolean =>
  ["ip_tables_names", "ip6_tables_names"].some(
    (name) => (readText(`/proc/net/${name}`) ?? "") !== "",
  );

const failed = (command: string, { code, stderr }: ExecResult): NotChecked => ({
  why: `${command} ${code === TIMED_OUT ? "did not respond in time" : `ended with ${code}: ${stderr.trim().slice(0, 200)}`}`,
  hint: `run \`${command}\` yourself, and fix the error that it reports`,
});

export function parseSaved(program: string, text: string): readonly SavedTable[] {
  const tables: { table: string; chains: Map<string, { isBuiltIn: boolean; rules: string[] }> }[] =
    [];
  for (const line of text.split("\n")) {
    const here = tables.at(-1)?.chains;
    const [, table] = /^\*(\S+)/.exec(line) ?? [];
    const [, chain, policy] = /^:(\S+) (\S+)/.exec(line) ?? [];
    const [, from, rule] = /^-A (\S+) (.*)$/.exec(line) ?? [];
    if (table !== undefined) tables.push({ table, chains: new Map() });
    else if (chain !== undefined) here?.set(chain, { isBuiltIn: policy !== "-", rules: [] });
    else if (from !== undefined && rule !== undefined) here?.get(from)?.rules.push(rule);
  }
  return tables.map(({ table, chains }) => ({
    program,
    table,
    chains: [...chains].map(([name, chain]) => ({ name, ...chain })),
  }));
}

/** Excludes `ct status dnat`, which is only a match. */
const VERDICT = /(?<!ct status (?:[!=]+ )?)(?<!\S)(?:redirect|dnat|tproxy|accept|drop)(?![^\s,])/g;
const OWNER = /\b(?:meta sk[ug]id|meta cgroup|socket cgroupv2)\b/;
const CALL = /\b(?:jump|goto) ([^\s,{]+)/g;

export const nftChainsOf = ({ name: table, chains }: ListedTable): readonly NftChain[] =>
  chains.map(({ name, base, rules }) => {
    const text = rules.join("\n").replace(/"[^"]*"/g, "");
    return {
      table,
      name,
      hook: base?.hook,
      type: base?.type,
      priority: base?.priority,
      verdicts: text.replace(CALL, "").match(VERDICT) ?? [],
      calls: [...text.matchAll(CALL)].map(([, called = ""]) => called),
      ownerRule: rules.find((rule) => OWNER.test(rule)),
    };
  });
