// Parses the text output of `nft list table` and `nft list ruleset`. Do not use JSON output for
// these commands. nft 1.0.6 (Debian 12) prints garbage for a table with exactly one flag, such as
// `owner`. Sometimes it then truncates the listing and still reports success.
import { err, ok, type Result } from "#agent/base/result.ts";

/** The type, hook, priority and policy of a base chain. */
export interface ChainBase {
  readonly type: string;
  readonly hook: string;
  /** NaN for a name such as `filter - 10`, which nft prints unless it runs with `-y` or `-n`. */
  readonly priority: number;
  readonly policy: string;
}
export interface ListedChain {
  readonly name: string;
  readonly base?: ChainBase;
  /** One text for each rule, in order. */
  readonly rules: readonly string[];
}
export interface ListedElement {
  /** The parts of the key, without quotes: `["10.0.0.1", "tcp", "80"]`. */
  readonly key: readonly string[];
  /** 0 without a counter. */
  readonly packets: number;
}
export interface ListedTable {
  /** `inet ironmesh` */
  readonly name: string;
  /** No packet enters its chains. */
  readonly isDormant: boolean;
  readonly chains: readonly ListedChain[];
  readonly sets: ReadonlyMap<string, readonly ListedElement[]>;
}

const TABLE = /^table (\S+ .+?) \{(?: #.*)?$([\s\S]*?)^\}$/gm;
const DORMANT = /^\tflags .*\bdormant\b/m;
const CHAIN_OR_SET = /^\t(chain|set) (.+?) \{$([\s\S]*?)^\t\}$/gm;
/**
 * A statement starts at two tabs. Lines of an anonymous chain are indented further, except for its
 * closing `}`.
 */
const STATEMENT_START = /\n\t\t(?![\t}])/;
/**
 * Starts the comment of a chain or a set. A rule's comment follows a space, even if nft prints no
 * statement before it. That happens with an iptables target whose library is not installed.
 */
const OWN_COMMENT = 'comment "';
const BASE = /^type (\S+) hook (\S+) .*?priority ([^;]+);(?: policy (\w+);)?/;
const ELEMENT = /(?:"[^"]*"|[^,"])+/g;
const TOKEN = /"[^"]*"|\S+/g;

/** nft prints these texts as they are, line breaks included. */
const FREE_TEXT = /\b(?:comment|prefix) "[^"]*"/g;

/** Fails if the text ends inside a table. */
export function parseListing(listing: string): Result<readonly ListedTable[], string> {
  const text = listing.replace(FREE_TEXT, (quoted) => quoted.replaceAll("\n", " "));
  const tables = [...text.matchAll(TABLE)];
  if (tables.length !== (text.match(/^table /gm)?.length ?? 0))
    return err(`nft's listing is cut off after ${text.length} characters`);
  return ok(tables.map(([, name = "", body = ""]) => parseTable(name, body)));
}

function parseTable(name: string, text: string): ListedTable {
  const chains: ListedChain[] = [];
  const sets = new Map<string, readonly ListedElement[]>();
  for (const [, kind, title = "", body = ""] of text.matchAll(CHAIN_OR_SET)) {
    const statements = body
      .split(STATEMENT_START)
      .filter((statement) => !statement.startsWith(OWN_COMMENT))
      .map((statement) => statement.trim())
      .filter((statement) => statement !== "");
    if (kind === "chain") chains.push(parseChain(title, statements));
    else sets.set(title, parseElements(statements));
  }
  return { name, isDormant: DORMANT.test(text), chains, sets };
}

function parseChain(name: string, rules: readonly string[]): ListedChain {
  const base = baseIn(rules[0] ?? "");
  return base === undefined ? { name, rules } : { name, base, rules: rules.slice(1) };
}

/** Undefined: `statement` is not like `type filter hook input priority 0; policy accept;`. */
export function baseIn(statement: string): ChainBase | undefined {
  const [, type, hook = "", priority, policy = "accept"] = BASE.exec(statement) ?? [];
  return type === undefined ? undefined : { type, hook, priority: Number(priority), policy };
}

function parseElements(statements: readonly string[]): readonly ListedElement[] {
  const text = statements.find((one) => one.startsWith("elements = {")) ?? "";
  const list = text.slice(text.indexOf("{") + 1, text.lastIndexOf("}")).trim();
  return (list.match(ELEMENT) ?? []).map((element) => {
    const tokens = element.match(TOKEN) ?? [];
    const key: string[] = [];
    for (let at = 0; at === 0 || tokens[at - 1] === "."; at += 2)
      key.push((tokens[at] ?? "").replaceAll('"', ""));
    return { key, packets: Number(/ counter packets (\d+)/.exec(element)?.[1] ?? 0) };
  });
}
