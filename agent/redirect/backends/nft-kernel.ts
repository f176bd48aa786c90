// Applies the plan with nft in one transaction, removes it, and compares it with the kernel by the
// stamps in its rules' comments.

import { parseListing } from "../../base/format/nft-listing.ts";
import { isIpv6Text } from "../../base/net/ip-text.ts";
import { err, ok, type Result } from "../../base/result.ts";
import type { Runner } from "../../os/process/exec.ts";
import { describeFailure } from "../../os/process/exec-error.ts";
import type { RedirectPlan } from "../plan/plan.ts";
import { readStamp } from "../plan/stamp.ts";
import { NFT_TABLE, nftChains, nftElement, nftSet, nftText } from "./nft.ts";
import { hookDifferences, type TableHooks } from "./nft-hooks.ts";

/** The content of one table in the kernel. */
export interface TableView extends TableHooks {
  /** Stamps of each chain's rules, in order. */
  readonly chains: ReadonlyMap<string, readonly string[]>;
  /** `ADDRESS . PROTOCOL . PORT` by set. */
  readonly sets: ReadonlyMap<string, ReadonlySet<string>>;
}

/** nft lists a protocol by its number where the host has no /etc/protocols, and with `-n` (IANA's numbers, RFC 5237). */
const PROTOCOLS: Readonly<Record<string, string>> = { 6: "tcp", 17: "udp" };
const elementText = (key: readonly string[]): string =>
  key.map((part, at) => (at === 1 ? (PROTOCOLS[part] ?? part) : part)).join(" . ");

/**
 * Returns undefined if the table does not exist. Rules that match cgroups are read over netlink,
 * because nft can take many seconds to print them (nft-outline.ts).
 */
export async function readTable(
  runner: Runner,
  table = NFT_TABLE,
): Promise<Result<TableView | undefined, string>> {
  const outline = runner.readCgroupTable?.(table.replace("inet ", ""));
  if (outline === undefined) return await list(runner, `table ${table}`);
  const sets = new Map<string, ReadonlySet<string>>();
  const listed = outline.setNames.map((name) => list(runner, `set ${table} ${name}`));
  for (const one of await Promise.all(listed)) {
    if (!one.ok) return one;
    for (const [name, elements] of one.value?.sets ?? []) sets.set(name, elements);
  }
  const chains = [...outline.chains].map(([name, rules]) => [name, rules.map(readStamp)] as const);
  return ok({ isDormant: outline.isDormant, bases: outline.bases, chains: new Map(chains), sets });
}

/** `object` is a table or a set, in nft syntax. */
async function list(
  runner: Runner,
  object: string,
): Promise<Result<TableView | undefined, string>> {
  // `-n` prints priorities as numbers. `-y` would do only that, but nft 0.9.0 rejects it.
  const argv = ["nft", "-n", "list", ...object.split(" ")];
  const result = await runner.run(argv);
  // A kernel without nf_tables has no table either.
  if (result.code !== 0)
    return /No such file or directory|Protocol not supported/.test(result.stderr)
      ? ok(undefined)
      : err(describeFailure(argv, result));
  const listed = parseListing(result.stdout);
  if (!listed.ok) return listed;
  const { isDormant = false, chains = [], sets = [] } = listed.value[0] ?? {};
  return ok({
    isDormant,
    bases: new Map(chains.map(({ name, base }) => [name, base])),
    chains: new Map(chains.map(({ name, rules }) => [name, rules.map(readStamp)])),
    sets: new Map(
      [...sets].map(([name, all]) => [name, new Set(all.map(({ key }) => elementText(key)))]),
    ),
  });
}

const plannedElements = (plan: RedirectPlan, family: string): string[] =>
  plan.endpoints
    .filter(([address]) => isIpv6Text(address) === (family === "ip6"))
    .map(([address, port, protocol = "tcp"]) => nftElement(address, protocol, port));

export async function nftDifferences(
  plan: RedirectPlan,
  runner: Runner,
): Promise<Result<string[], string>> {
  const table = await readTable(runner);
  return table.ok ? ok(differences(plan, table.value)) : table;
}

const differences = (plan: RedirectPlan, table: TableView | undefined): string[] =>
  table === undefined
    ? [`table ${NFT_TABLE} is missing`]
    : [...chainDifferences(plan, table), ...setDifferences(plan, table)];

function chainDifferences(plan: RedirectPlan, table: TableView): string[] {
  const { chains } = table;
  const planned = nftChains(plan);
  const hooks = planned.map(({ name, type }) => ({ name, hook: type }));
  const found = hookDifferences(NFT_TABLE, hooks, table);
  for (const { name, lines } of planned) {
    const now = chains.get(name);
    const wanted = lines.map(readStamp).join(" ");
    if (now === undefined) found.push(`chain ${name} is missing`);
    else if (now.join(" ") !== wanted)
      found.push(`chain ${name} has rules that differ from the plan`);
  }
  const surplus = [...chains.keys()].filter(
    (name) => !planned.some((chain) => chain.name === name),
  );
  return [...found, ...surplus.map((name) => `chain ${name} is not planned`)];
}

const setDifferences = (plan: RedirectPlan, { sets }: TableView): string[] =>
  plan.families.flatMap((family) => {
    const dns = nftSet("dns", family);
    const up = nftSet("up", family);
    const now = sets.get(nftSet("endpoints", family)) ?? new Set<string>();
    const wanted = new Set(plannedElements(plan, family));
    return [
      ...(plan.resolvers.length > 0 && !sets.has(dns) ? [`set ${dns} is missing`] : []),
      ...(sets.has(up) ? [] : [`set ${up} is missing`]),
      ...[...wanted]
        .filter((element) => !now.has(element))
        .map((element) => `endpoint ${element} is missing`),
      ...[...now]
        .filter((element) => !wanted.has(element))
        .map((element) => `endpoint ${element} is not planned`),
    ];
  });

/** Returns true if anything changed. If only endpoints differ, only those elements are updated. */
export async function applyNft(
  plan: RedirectPlan,
  runner: Runner,
): Promise<Result<boolean, string>> {
  const table = await readTable(runner);
  if (!table.ok) return table;
  const found = differences(plan, table.value);
  if (found.length === 0) return ok(false);
  const text = found.every((line) => line.startsWith("endpoint "))
    ? endpointText(plan, found)
    : nftText(plan, table.value?.sets);
  const argv = ["nft", "-f", "-"];
  const result = await runner.run(argv, text);
  return result.code === 0 ? ok(true) : err(describeFailure(argv, result));
}

function endpointText(plan: RedirectPlan, differences: readonly string[]): string {
  const lines = differences.map((line) => {
    const element = line.slice("endpoint ".length).replace(/ is .*$/, "");
    const set = nftSet("endpoints", element.includes(":") ? "ip6" : "ip");
    return `${line.endsWith("missing") ? "add" : "delete"} element ${NFT_TABLE} ${set} { ${element} }`;
  });
  return plan.families.length > 0 ? `${lines.join("\n")}\n` : "";
}

export async function removeNft(runner: Runner): Promise<Result<void, string>> {
  const table = await readTable(runner);
  if (!table.ok) return table;
  if (table.value === undefined) return ok(undefined);
  const argv = ["nft", "delete", "table", ...NFT_TABLE.split(" ")];
  const result = await runner.run(argv);
  return result.code === 0 ? ok(undefined) : err(describeFailure(argv, result));
}
