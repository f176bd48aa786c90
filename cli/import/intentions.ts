// Reads Consul intentions (config entries and the legacy form), and determines which one decides a
// call. An exact destination outranks an exact source.
// https://developer.hashicorp.com/consul/docs/secure-mesh/intention#precedence-and-match-order

import { ELSEWHERE } from "./consul/entries.ts";
import type { Fields } from "./consul/fields.ts";
import type { Verdict } from "./consul/input.ts";
import type { Draft } from "./draft.ts";
import { type Advice, NO_ACTION } from "./losses.ts";
import { readPermission } from "./permissions.ts";
import type { Permission, RequestSet } from "./request-sets.ts";
import type { Tokens } from "./tokens.ts";

/** As a source or destination: every service that no other intention names. */
export const ANY_SERVICE = "*";

export interface Intention {
  readonly source: string;
  /** Among intentions for the same names, the lower rank wins. */
  readonly rank: number;
  /** The first match wins, and the last one matches every call. */
  readonly permissions: readonly Permission[];
  readonly fields: Fields;
}

interface Deps {
  readonly tokens: Tokens;
  /** Whether Consul is known to treat the service as opaque TCP. */
  isTcp(service: string): boolean;
}

interface Written {
  readonly fields: Fields;
  readonly source: string;
  readonly destination: string;
  readonly rank: number;
  readonly isForeign: boolean;
  /** The source may include local services. */
  readonly isGroup: boolean;
  readonly tokens: readonly RequestSet[] | undefined;
}

const byRank = (a: Intention, b: Intention): number => a.rank - b.rank;
const pairKey = (source: string, destination: string) => JSON.stringify([source, destination]);
const always = (verdict: Verdict): Permission => ({ verdict, requests: [] });
export const isAllow = ({ verdict }: Permission): boolean => verdict === "allow";
/** Ranks that are added for a source of a sameness group, a source of all namespaces, and a destination of all namespaces. */
const [GROUP, ALL_SOURCES, ALL_DESTINATIONS] = [1, 2, 8];
const ANY_SOURCE = 4;

export class Intentions {
  /** Keyed by destination. */
  readonly #all = new Map<string, Intention[]>();
  /** The same, keyed by destination and source, with the lowest rank first. */
  readonly #pairs = new Map<string, Intention[]>();
  /** Destinations whose entry has an unknown field, which could restrict calls. */
  readonly unknown = new Map<string, Fields>();
  readonly #draft: Draft;
  readonly #deps: Deps;

  constructor(draft: Draft, deps: Deps) {
    this.#draft = draft;
    this.#deps = deps;
    const { entries } = draft;
    for (const [name, entry] of entries.of("service-intentions")) this.#readEntry(entry, name, 0);
    for (const entry of entries.ofAllNamespaces)
      this.#readEntry(entry, ANY_SERVICE, ALL_DESTINATIONS);
    for (const intention of entries.legacy) this.#readLegacy(intention);
    for (const [name, entry] of entries.of("service-intentions")) {
      if (name === ANY_SERVICE || !entry.has("JWT")) continue;
      const others = [...this.sourcesOf(ANY_SERVICE), ANY_SERVICE].filter(
        (source) => this.#first(source, name) === undefined,
      );
      if (others.some((source) => this.allowsAll(source, name))) entry.report("JWT", NO_TOKEN);
    }
  }

  destinations(): string[] {
    return [...this.#all.keys()];
  }

  /**
   * The sources named by the intentions for this destination, and by those for all destinations.
   */
  sourcesOf(destination: string): string[] {
    return [...new Set([destination, ANY_SERVICE])]
      .flatMap((name) => (this.#all.get(name) ?? []).toSorted(byRank))
      .map(({ source }) => source);
  }

  /** The intention that decides the pair. Undefined if the default verdict applies. */
  deciding(source: string, destination: string): Intention | undefined {
    return this.#first(source, destination) ?? this.#first(source, ANY_SERVICE);
  }

  permissionsOf(source: string, destination: string): readonly Permission[] {
    const { defaultVerdict } = this.#draft.input;
    const found = this.deciding(source, destination);
    if (found === undefined) return [always(defaultVerdict)];
    // Sidecars also enforce an outranked `source => *` if it differs from the default. The import
    // uses the stricter verdict.
    const wide = found.source === source ? undefined : this.deciding(source, ANY_SERVICE);
    const wideAllows = wide?.permissions.some(isAllow);
    if (wide?.source !== source || wideAllows === (defaultVerdict === "allow"))
      return found.permissions;
    if (found.permissions.some((one) => isAllow(one) !== wideAllows))
      wide.fields.report("", disputed(source, destination));
    return wideAllows ? found.permissions : wide.permissions;
  }

  /** Whether every call from the source to the destination is allowed. */
  allowsAll(source: string, destination: string): boolean {
    return this.permissionsOf(source, destination).every(isAllow);
  }

  #first(source: string, destination: string): Intention | undefined {
    const pairs = [source, ANY_SERVICE].map((name) => this.#pairs.get(pairKey(name, destination)));
    return pairs.flatMap((pair) => pair ?? []).sort(byRank)[0];
  }

  #readEntry(entry: Fields, destination: string, rank: number): void {
    const tokens = this.#tokensOf(destination, entry);
    this.#all.set(destination, this.#all.get(destination) ?? []);
    for (const fields of entry.children("Sources")) {
      fields.skip("Precedence", "LegacyID", "LegacyCreateTime", "LegacyUpdateTime");
      fields.oneOf("Type", ["", "consul"]);
      const from = this.#sourceOf(fields, "", "Namespace");
      this.#add({ ...from, fields, destination, rank: rank + from.rank, tokens });
    }
    if (entry.hasUnknown(false)) this.unknown.set(destination, entry);
  }

  #readLegacy(fields: Fields): void {
    fields.skip("ID", "Precedence", "CreatedAt", "UpdatedAt", "DefaultAddr", "DefaultPort");
    fields.oneOf("SourceType", ["", "consul"]);
    const [destination, namespace] = [fields.text("DestinationName"), fields.text("DestinationNS")];
    const isForAll = namespace === "*";
    if (!this.#draft.entries.isHere(isForAll ? "" : namespace, fields.text("DestinationPartition")))
      fields.lose("", ELSEWHERE);
    else {
      const from = this.#sourceOf(fields, "Source", "SourceNS");
      const rank = from.rank + (isForAll ? ALL_DESTINATIONS : 0);
      this.#add({
        ...from,
        fields,
        destination,
        rank,
        tokens: this.#tokensOf(destination, fields),
      });
    }
  }

  #sourceOf(fields: Fields, stem: string, namespaceField: string) {
    const source = fields.text(`${stem}Name`) || fields.fail(`${stem}Name`, "is missing");
    const namespace = fields.text(namespaceField);
    const isOfAll = namespace === "*";
    const isHere = this.#draft.entries.isHere(
      isOfAll ? "" : namespace,
      fields.text(`${stem}Partition`),
    );
    const isGroup = fields.text(`${stem}SamenessGroup`) !== "";
    const rank =
      (source === ANY_SERVICE ? ANY_SOURCE : 0) +
      (isOfAll ? ALL_SOURCES : 0) +
      (isGroup ? GROUP : 0);
    if (isOfAll) fields.report(namespaceField, ONE_NAMESPACE);
    return { source, rank, isGroup, isForeign: fields.text(`${stem}Peer`) !== "" || !isHere };
  }

  #tokensOf(destination: string, entry: Fields): readonly RequestSet[] | undefined {
    if (!entry.has("JWT")) return undefined;
    if (destination !== ANY_SERVICE)
      return this.#deps.tokens.required(destination, entry.child("JWT"));
    entry.lose("JWT", TOKENS_FOR_ALL);
    return [];
  }

  #add(written: Written): void {
    const { fields, source, destination, rank, isForeign, isGroup } = written;
    // As a DNS label `web-*` would become `web`, and grant that service the rights.
    if ([source, destination].some((name) => name !== ANY_SERVICE && name.includes("*")))
      fields.fail("", "has `*` inside a name, which Consul rejects", "name each service");
    let permissions = this.#permissionsIn(written);
    const known = this.#all.getOrInsert(destination, []);
    const isOpen = permissions.every(isAllow);
    if (isForeign || isGroup) {
      const allowsSome = permissions.some(isAllow);
      fields.lose("", allowsSome || isGroup ? FOREIGN_ALLOW : FOREIGN_DENY);
      if (!isGroup || isOpen) return;
      permissions = [always("deny")];
    } else if (fields.hasUnknown(false)) {
      fields.report("", UNKNOWN_SOURCE);
      permissions = [always("deny")];
    }
    const pair = this.#pairs.getOrInsert(pairKey(source, destination), []);
    const twin = pair.find((one) => one.rank === rank);
    if (twin !== undefined && JSON.stringify(twin.permissions) !== JSON.stringify(permissions))
      fields.fail("", `contradicts ${twin.fields.origin.entry}`, "keep the one that Consul holds");
    const intention = { source, rank, permissions, fields };
    known.push(intention);
    if (twin !== undefined) return;
    pair.push(intention);
    pair.sort(byRank);
  }

  #permissionsIn({ fields, destination, tokens }: Written): readonly Permission[] {
    const listed = fields.children("Permissions");
    if (listed.length === 0)
      return requiringTokens(tokens, [always(fields.oneOf("Action", ["allow", "deny"]))]);
    if (fields.text("Action") !== "")
      fields.fail("Action", "must not be set together with Permissions");
    if (destination === ANY_SERVICE) fields.fail("Permissions", "need an exact destination");
    if (this.#deps.isTcp(destination)) {
      fields.lose("Permissions", L7_ON_TCP);
      return [always("deny")];
    }
    const tokensOf = (requirement: Fields) => this.#deps.tokens.required(destination, requirement);
    const permissions = listed.flatMap((one) => readPermission(one, tokensOf));
    // A request that matches no permission gets the default verdict, and not that of the next intention.
    const all = [...permissions, always(this.#draft.input.defaultVerdict)];
    if (all.every(isAllow)) fields.report("Permissions", ONLY_ALLOWS);
    return requiringTokens(tokens, all);
  }
}

/** Makes every allow also require one of the tokens. */
function requiringTokens(
  tokens: readonly RequestSet[] | undefined,
  permissions: readonly Permission[],
): readonly Permission[] {
  if (tokens === undefined) return permissions;
  const withTokens = permissions.flatMap((one) =>
    one.verdict === "deny"
      ? one
      : tokens.map((token) => ({ ...one, requests: [...one.requests, ...token] })),
  );
  return [...withTokens, always("deny")];
}

const disputed = (source: string, destination: string): Advice => [
  "refuses",
  `Consul's precedence and its sidecars disagree about ${source} => ${destination}, so the stricter verdict applies`,
  `add the intention ${source} => ${destination} if these calls must pass`,
];

const ADD_RULE = "add an ALLOW rule for the service accounts that these callers get in this mesh";
const FOREIGN_ALLOW: Advice = [
  "refuses",
  "callers of other peers, partitions, namespaces and sameness groups are not admitted",
  ADD_RULE,
];
const FOREIGN_DENY: Advice = [
  "unused",
  "the imported policies admit only callers of their own namespace",
  NO_ACTION,
];
const ONE_NAMESPACE: Advice = ["refuses", "`*` means only the imported namespace", ADD_RULE];
const UNKNOWN_SOURCE: Advice = [
  "refuses",
  "the source has an unknown field, so it is imported as a deny",
  "remove or correct that field",
];
const TOKENS_FOR_ALL: Advice = [
  "refuses",
  "tokens are not imported for the destination `*`, so its sources are refused",
  "write a RequestAuthentication and an ALLOW policy for the namespace",
];
const NO_TOKEN: Advice = [
  "opens",
  "only the sources of this entry need a token, and other callers pass without one",
  "add the source `*` to the entry",
];
const L7_ON_TCP: Advice = [
  "unused",
  "the service's protocol is tcp, so Consul denies this source; the import does too",
  "set Protocol in its service-defaults if it speaks HTTP",
];
const ONLY_ALLOWS: Advice = [
  "unused",
  "the default policy is allow, so these permissions restrict nothing in Consul either",
  "end the list with a deny if other requests must fail",
];
