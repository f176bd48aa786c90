// Applies the plan with nft in one transaction, removes it, and compares it with the kernel by the
// stamps in its rules' comments.

import { err, ok, type Result } from "#agent/base/result.ts";
import { parseListing } from "#agent/io/nft-listing.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { type ExecError, execError } from "#agent/os/process/exec-error.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import { isQueue } from "#agent/redirect/plan/nfqueue.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { readStamp } from "#agent/redirect/plan/stamp.ts";
import type { EndpointChanges, FirewallBackend } from "./firewall-backend.ts";
import { NFT_TABLE, nftChains, nftElement, nftElements, nftSet, nftText } from "./nft.ts";
import { hookDifferences, type TableHooks } from "./nft-hooks.ts";
import { addQueueRule } from "./queue-rule.ts";

const TABLE_NAME = NFT_TABLE.replace("inet ", "");

export const nftBackend: FirewallBackend = {
  apply: applyNft,
  diff: nftDifferences,
  updateEndpoints,
  remove: removeNft,
  addFallbackQueueRule: queueByTarget,
  describe: nftText,
  objects: (plan) => ({
    chains: nftChains(plan).map(({ name }) => ({ family: "inet", table: TABLE_NAME, name })),
    ipsets: [],
  }),
};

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
): Promise<Result<TableView | undefined, ExecError>> {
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

/** Returns a set's elements. A missing set has none. */
export async function readSet(
  runner: Runner,
  table: string,
  name: string,
): Promise<Result<ReadonlySet<string>, ExecError>> {
  const listed = await list(runner, `set ${table} ${name}`);
  return listed.ok ? ok(listed.value?.sets.get(name) ?? new Set()) : listed;
}

/** `object` is a table or a set, in nft syntax. */
async function list(
  runner: Runner,
  object: string,
): Promise<Result<TableView | undefined, ExecError>> {
  // `-n` prints priorities as numbers. `-y` would do only that, but nft 0.9.0 rejects it.
  const argv = ["nft", "-n", "list", ...object.split(" ")];
  const result = await runner.run(argv);
  // A kernel without nf_tables has no table either.
  if (result.code !== 0)
    return /No such file or directory|Protocol not supported/.test(result.stderr)
      ? ok(undefined)
      : err(execError(argv, result));
  const listed = parseListing(result.stdout);
  if (!listed.ok) return err({ code: "failed", message: listed.error, stderr: "" });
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

async function nftDifferences(
  plan: RedirectPlan,
  runner: Runner,
): Promise<Result<string[], ExecError>> {
  const table = await readTable(runner);
  return table.ok ? ok(differences(plan, table.value)) : table;
}

function differences(plan: RedirectPlan, table: TableView | undefined): string[] {
  if (table === undefined) return [`table ${NFT_TABLE} is missing`];
  const endpoints = endpointChanges(plan, table).map(
    ({ verb, element }) => `endpoint ${element} is ${verb === "add" ? "missing" : "not planned"}`,
  );
  return [...chainDifferences(plan, table), ...setDifferences(plan, table), ...endpoints];
}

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

const setDifferences = (plan: RedirectPlan, table: TableView): string[] => [
  ...plan.families
    .map((family) => nftSet("dns", family))
    .filter((dns) => plan.resolvers.length > 0 && !table.sets.has(dns))
    .map((dns) => `set ${dns} is missing`),
  ...unplannedSets(nftText({ ...plan, endpoints: [] }), table).map(
    (name) => `set ${name} is not planned`,
  ),
];

/** The table's sets that `script` does not declare. */
export const unplannedSets = (script: string, { sets }: TableView): string[] =>
  [...sets.keys()].filter((name) => !script.includes(` set ${name} { `));

interface ElementChange {
  readonly verb: "add" | "delete";
  readonly set: string;
  readonly element: string;
}

const endpointChanges = (plan: RedirectPlan, { sets }: TableView): ElementChange[] =>
  plan.families.flatMap((family) => {
    const set = nftSet("endpoints", family);
    const now = new Set(sets.get(set));
    const wanted = new Set(nftElements(plan.endpoints, family === "ip6"));
    return [
      ...[...wanted.difference(now)].map((element) => ({ verb: "add" as const, set, element })),
      ...[...now.difference(wanted)].map((element) => ({ verb: "delete" as const, set, element })),
    ];
  });

/** Returns true if anything changed. If only endpoints differ, only those elements are updated. */
async function applyNft(plan: RedirectPlan, runner: Runner): Promise<Result<boolean, ExecError>> {
  const table = await readTable(runner);
  if (!table.ok) return table;
  const text = changeText(plan, table.value);
  if (text === "") return ok(false);
  const argv = ["nft", "-f", "-"];
  const inPlace = table.value && keepingQueueRules(text, plan, table.value);
  if (inPlace !== undefined && (await runner.run(argv, inPlace)).code === 0) return ok(true);
  const result = await runner.run(argv, text);
  return result.code === 0 ? ok(true) : err(execError(argv, result));
}

/**
 * Makes a script keep the rules of queueByTarget(), which nft cannot write. Without them, the SYNs
 * that must wait would pass after each change. Undefined if the table has none.
 */
function keepingQueueRules(text: string, plan: RedirectPlan, table: TableView): string | undefined {
  const isQueued = (name: string): boolean =>
    plan.chains.some((one) => one.name === name && isQueue(one) && one.rules.length === 0) &&
    table.chains.get(name)?.includes("foreign") === false;
  const others = [...table.chains.keys()].filter((name) => !isQueued(name));
  if (table.isDormant || others.length === table.chains.size) return undefined;
  const deletions = [
    ...["flush", "delete"].flatMap((verb) =>
      others.map((one) => `${verb} chain ${NFT_TABLE} ${one}`),
    ),
    ...[...table.sets.keys()].map((name) => `delete set ${NFT_TABLE} ${name}`),
  ];
  return text.replace(`delete table ${NFT_TABLE}`, () => deletions.join("\n"));
}

/** The nft script that turns `table` into the plan. Empty if they match. */
function changeText(plan: RedirectPlan, table: TableView | undefined): string {
  if (table === undefined) return nftText(plan);
  if (chainDifferences(plan, table).length + setDifferences(plan, table).length > 0)
    return nftText(plan, table.sets);
  return endpointChanges(plan, table)
    .map(({ verb, set, element }) => `${verb} element ${NFT_TABLE} ${set} { ${element} }\n`)
    .join("");
}

async function removeNft(runner: Runner): Promise<Result<void, ExecError>> {
  const table = await readTable(runner);
  if (!table.ok) return table;
  if (table.value === undefined) return ok(undefined);
  const argv = ["nft", "delete", "table", ...NFT_TABLE.split(" ")];
  const result = await runner.run(argv);
  return result.code === 0 ? ok(undefined) : err(execError(argv, result));
}

/** Adds the queue rule as an iptables target over netlink, if nft could not add its own. */
function queueByTarget(plan: RedirectPlan): void {
  for (const { name, lines } of nftChains(plan)) {
    const [, bypass, comment] =
      / queue num \d+( bypass)? comment "(.*)"$/.exec(lines[0] ?? "") ?? [];
    if (comment !== undefined) addQueueRule(TABLE_NAME, name, comment, bypass !== undefined);
  }
}

async function updateEndpoints(
  { add, remove }: EndpointChanges,
  runner: Runner,
): Promise<Result<void, ExecError>> {
  const line = (verb: string, [address, port, protocol = "tcp"]: AddressPort): string =>
    `${verb} element ${NFT_TABLE} ${nftSet("endpoints", address.includes(":") ? "ip6" : "ip")} { ${nftElement(address, protocol, port)} }`;
  // nft fails to delete a missing element, so it is added first.
  const text = [
    ...add.map((e) => line("add", e)),
    ...remove.flatMap((e) => [line("add", e), line("delete", e)]),
  ];
  const argv = ["nft", "-f", "-"];
  const result = await runner.run(argv, `${text.join("\n")}\n`);
  return result.code === 0 ? ok(undefined) : err(execError(argv, result));
}
