// Keeps queries for mesh names from the host's resolvers after the DNS lease has expired. A resolver
// would respond with NXDOMAIN or with an address outside the mesh, and clients cache both.
//
// The kernel recognizes a name by its hash, so other names still resolve without any agent. A query
// over UDP waits in the agent's socket, or is dropped. One over TCP gets a reset, because its
// connection already leads to the resolver. Both backends use this table: iptables cannot hash.
//
// The table exists twice, like the guard's. The owned one survives `nft flush ruleset`, and the plain
// one survives the death of the owner process.

import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { NftObject } from "#agent/os/netlink/nft-socket.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { execError } from "#agent/os/process/exec-error.ts";
import { BYPASS_MARK, CONTAINER_MARK, DNS_MARK } from "#agent/os/sys/marks.ts";
import {
  listMeshNames,
  meshNamesFingerprint,
  type Services,
} from "#agent/policy/lookup/dns-names.ts";
import { jhash } from "#agent/redirect/jhash.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import { batchesOf } from "./commands.ts";
import { changeOwnedTable, type OwnedTableDeps } from "./owned-table.ts";
import { isGuardOwnerAlive } from "./owner-process.ts";

const PLAIN = "ironmesh_names";
const OWNED = "ironmesh_names_owned";
export const NAME_TABLES = [`inet ${PLAIN}`, `inet ${OWNED}`];
const OUTPUT_CHAIN = "hook_out";
const DELETE_TABLE = `table inet ${PLAIN}\ndelete table inet ${PLAIN}\n`;
const ADD_SET = "add set names { type classid; }";
/** Room in a line for the rest of an element command, and for changeOwnedTable(). */
const FRAME_BYTES = 320;

/** Beyond this many, names with a search domain are left out first. */
const NAMES_MAX = 65_536;
/** After the lease's chains, and before udp-discard.ts checks the mark. */
const PRIORITY = -141;
const UDP_HEADER_BYTES = 8;
/** In 32-bit words: without options, and with timestamps. */
const TCP_HEADER_WORDS = [5, 8];
/** A client may send the length of a message in a segment of its own (RFC 1035 4.2.2). */
const TCP_PREFIX_BYTES = [2, 0];
const DNS_HEADER_BYTES = 12;
const NAME_BYTES_MAX = 255;
/** The limits of one load, and of nft's registers. A longer name has several hashes. */
const LOAD_BYTES = 16;
const HASH_BYTES = 48;
const HASH_MODULUS = 0xffff_ffff;
/** Clears the bit that tells upper from lower case (RFC 4343). */
const CASE_MASK = 0xdf;

interface HostNames {
  readonly resolvers: readonly string[];
  readonly searchDomains?: readonly string[];
}

interface Content {
  /** The commands that create the set and the chains, one on each line and without the table's name. */
  readonly chains: string;
  readonly hashes: Uint32Array;
}

export class MeshNameCapture {
  readonly #deps: OwnedTableDeps;
  /** The tables' content, if it is known. */
  #loaded: (Content & { readonly inputs: string; readonly isOwned: boolean }) | undefined;

  constructor(deps: OwnedTableDeps) {
    this.#deps = deps;
  }

  get isApplied(): boolean {
    return this.#loaded !== undefined;
  }

  /** One chain of each table that was loaded. */
  get chains(): NftObject[] {
    const tables = this.#loaded?.isOwned ? [PLAIN, OWNED] : [PLAIN];
    return tables.map((table) => ({ family: "inet", table, name: OUTPUT_CHAIN }));
  }

  /** Makes the next apply() assume nothing about the tables. */
  forget(): void {
    this.#loaded = undefined;
  }

  /** Runs nft only if an input has changed. A host without a usable nft gets no table. */
  async apply(
    plan: RedirectPlan,
    host: HostNames,
    snapshot: Services,
  ): Promise<Result<void, string>> {
    const { resolvers, searchDomains = [] } = host;
    const hooks = hookChains(plan, resolvers);
    const hasOwner = await isGuardOwnerAlive(this.#deps.guardOwner);
    const inputs = `${hasOwner} ${hooks} ${searchDomains} ${meshNamesFingerprint(snapshot)}`;
    if (inputs === this.#loaded?.inputs) return ok(undefined);
    const loaded = this.#loaded;
    this.forget();
    const names = resolvers.length === 0 ? [] : listMeshNames(snapshot);
    const { lengths, hashes } = hashNames(names, searchDomains);
    const chains = [ADD_SET, nameChains(lengths), hooks].join("\n");
    const content = { chains, hashes: Uint32Array.from(hashes).sort() };
    const before = loaded?.chains === chains ? loaded : undefined;
    // The plain table comes first, so that it protects while the owned table is recreated.
    const create = before === undefined ? `${DELETE_TABLE}add table inet ${PLAIN}\n` : "";
    const commands = commandsFor(PLAIN, content, before);
    const plain = await runNft(this.#deps.runner, `${create}${commands.join("\n")}\n`);
    if (!plain.ok) return plain;
    const owned = hasOwner ? await this.#applyOwned(content, before) : ok(false);
    if (!owned.ok) return owned;
    this.#loaded = { ...content, inputs, isOwned: owned.value };
    return ok(undefined);
  }

  /** Resolves to false if this host has no owned tables. */
  #applyOwned(content: Content, before: Content | undefined): Promise<Result<boolean, string>> {
    const change = {
      table: OWNED,
      version: versionOf(content),
      from: before && versionOf(before),
      commands: (isEmpty: boolean) => commandsFor(OWNED, content, isEmpty ? undefined : before),
    };
    return changeOwnedTable(change, this.#deps);
  }
}

const versionOf = ({ chains, hashes }: Content): string =>
  sha256Hex(`${chains} ${hashes}`).slice(0, 16);

/** `before` has the same chains. Without it, the table must be empty. */
function commandsFor(table: string, content: Content, before: Content | undefined): string[] {
  const [old, hashes] = [new Set(before?.hashes), new Set(content.hashes)];
  const elements = (verb: string, some: ReadonlySet<number>): string[] =>
    batchesOf([...some].map(String), FRAME_BYTES).map(
      (batch) => `${verb} element inet ${table} names { ${batch.join(", ")} }`,
    );
  return [
    ...(before === undefined ? content.chains.split("\n").filter(Boolean) : []).map((command) =>
      command.replace(/^add \w+/, `$& inet ${table}`),
    ),
    ...elements("add", hashes.difference(old)),
    ...elements("delete", old.difference(hashes)),
  ];
}

/** The owned table ends with the guard's owner process. */
export async function removeMeshNames(runner: Runner): Promise<Result<void, string>> {
  const found = await runner.run(["nft", "list", "chain", "inet", PLAIN, OUTPUT_CHAIN]);
  return found.code === 0 || found.isKilled ? await runNft(runner, DELETE_TABLE) : ok(undefined);
}

async function runNft(runner: Runner, text: string): Promise<Result<void, string>> {
  const argv = ["nft", "-f", "-"];
  const result = await runner.run(argv, text);
  return result.code === 0 ? ok(undefined) : err(execError(argv, result).message);
}

/** `lengths` are those of the names on the wire (RFC 1035 3.1). */
function hashNames(names: readonly string[], searchDomains: readonly string[]) {
  const lengths = new Set<number>();
  const hashes = new Set<number>();
  const words = new Int32Array(Math.ceil(NAME_BYTES_MAX / 4));
  const bytes = new Uint8Array(words.buffer);
  // Programs append a search domain to short names first.
  const sorted = names.toSorted((a, b) => a.length - b.length);
  const searched = sorted
    .slice(0, NAMES_MAX / (searchDomains.length + 1))
    .flatMap((name) => searchDomains.map((domain) => `${name}.${domain}`));
  // After a timeout for `db.corp.example`, a program that has asked for `db` tries that alone.
  const labels = sorted.flatMap((name) => {
    const [label = ""] = name.split(".");
    return searchDomains.includes(name.slice(label.length + 1)) ? label : [];
  });
  for (const name of [...sorted, ...labels, ...searched].slice(0, NAMES_MAX)) {
    const length = name.length + 2;
    if (length > NAME_BYTES_MAX) continue;
    words.fill(0);
    let at = 0;
    for (const label of name.split(".")) {
      bytes[at++] = label.length & CASE_MASK;
      for (let i = 0; i < label.length; i++) bytes[at++] = label.charCodeAt(i) & CASE_MASK;
    }
    lengths.add(length);
    for (const [start, end] of pieces(0, length, HASH_BYTES)) {
      const hash = jhash(words.subarray(start / 4, Math.ceil(end / 4)), seedAt(start, length));
      hashes.add(Math.max(0, hash - 1)); // nft's `mod` scales the hash (reciprocal_scale())
    }
  }
  return { lengths: [...lengths].sort((a, b) => a - b), hashes };
}

const seedAt = (start: number, length: number): number => (start << 8) | length;

function pieces(start: number, end: number, size: number): (readonly [number, number])[] {
  const all: (readonly [number, number])[] = [];
  for (let at = start; at < end; at += size) all.push([at, Math.min(end, at + size)]);
  return all;
}

/**
 * Matches a mesh name of `length` bytes, at `offset` from the transport header. It loads whole words,
 * because the question's type and class follow the name. The hash passes through the packet's
 * priority, because only newer versions of nft can declare a set of plain integers.
 */
function nameMatch(offset: number, length: number): string {
  const load = ([start, end]: readonly [number, number]): string => {
    const size = 4 * Math.ceil((end - start) / 4);
    const mask = CASE_MASK.toString(16).repeat(end - start);
    return `@th,${8 * (offset + start)},${8 * size} & 0x${mask.padEnd(2 * size, "0")}`;
  };
  const lookups = pieces(0, length, HASH_BYTES).map(([start, end]) => {
    const input = pieces(start, end, LOAD_BYTES).map(load).join(" . ");
    const hash = `jhash ${input} mod ${HASH_MODULUS} seed ${hex(seedAt(start, length))}`;
    return `meta priority set ${hash} meta priority @names`;
  });
  return `@th,${8 * (offset + length - 1)},8 0 ${lookups.join(" ")}`;
}

const chain = (name: string, rules: readonly string[], hook?: string): string =>
  [
    `add chain ${name}${hook === undefined ? "" : ` { ${hook} priority ${PRIORITY}; policy accept; }`}`,
    ...rules.map((rule) => `add rule ${name} ${rule}`),
  ].join("\n");

/** The chains `udp_query` and `tcp_query`, which return unless the packet queries a mesh name. */
function nameChains(lengths: readonly number[]): string {
  const clear = "meta priority set 0";
  // `offset` is that of the DNS header. Its opcode tells a query from a zone update.
  const query = (name: string, offset: number, verdict: string): string =>
    chain(name, [
      `@th,${8 * (offset + 2)},8 & 0xf8 != 0 return`,
      ...lengths.map((one) => `${nameMatch(offset + DNS_HEADER_BYTES, one)} ${clear} ${verdict}`),
      clear,
    ]);
  const segments = TCP_HEADER_WORDS.flatMap((words) =>
    TCP_PREFIX_BYTES.map((prefix) => ({ words, offset: 4 * words + prefix })),
  );
  const mark = hex(DNS_MARK);
  return [
    chain("udp_found", [
      `meta mark ${hex(BYPASS_MARK)} iif != 0 meta mark set ${hex(CONTAINER_MARK | DNS_MARK)} accept`,
      "iif != 0 drop",
      `meta mark set ${mark} ct mark set ${mark} accept`,
    ]),
    query("udp_query", UDP_HEADER_BYTES, "goto udp_found"),
    ...segments.map(({ offset }) => query(`tcp_query_${offset}`, offset, "reject with tcp reset")),
    chain(
      "tcp_query",
      segments.map(({ words, offset }) => `tcp doff ${words} jump tcp_query_${offset}`),
    ),
  ].join("\n");
}

/** Selects the queries that the lease has not captured. Containers' queries over TCP never are. */
function hookChains({ families, guard }: RedirectPlan, resolvers: readonly string[]): string {
  const toResolvers = families.flatMap((ip) => {
    const addresses = resolvers.filter((one) => isIpv6Text(one) === (ip === "ip6"));
    return addresses.length === 0 ? [] : [`${ip} daddr { ${addresses.join(", ")} }`];
  });
  const bridges = guard.containerBridges.map((name) => `"${name}"`);
  const fromContainers = `udp dport 53 iifname { ${bridges} } meta mark != ${hex(CONTAINER_MARK | DNS_MARK)}`;
  return [
    chain("local_query", [
      `meta skuid ${guard.agentUid} return`,
      `meta l4proto udp meta mark != ${hex(DNS_MARK)} goto udp_query`,
      "ct status dnat return",
      "meta l4proto tcp goto tcp_query",
    ]),
    chain(
      OUTPUT_CHAIN,
      toResolvers.map((to) => `th dport 53 ${to} goto local_query`),
      toResolvers.length === 0 ? undefined : "type route hook output",
    ),
    bridges.length === 0 || toResolvers.length === 0
      ? ""
      : chain(
          "hook_in",
          toResolvers.map((to) => `${fromContainers} ${to} goto udp_query`),
          "type filter hook prerouting",
        ),
  ].join("\n");
}
